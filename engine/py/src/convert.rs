//! Converts between Rust and Python values. The generated `conversions` build on this for the interface's own types.

use std::collections::BTreeMap;
use std::sync::Arc;

use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_streams::api::{ConsumerConfig, ConsumerState, EncodedJson, StreamConfig};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyString, PyTuple};
use pyo3::IntoPyObjectExt;

pub type Converted<'py> = PyResult<Bound<'py, PyAny>>;

/// A value that the engine passes to Python.
pub trait ToPy {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py>;

    /// Converts a sequence of these values. Only bytes do not become a list.
    fn slice_to_py<'py>(items: &[Self], py: Python<'py>) -> Converted<'py>
    where
        Self: Sized,
    {
        PyList::new(py, items.iter().map(Out))?.into_bound_py_any(py)
    }
}

/// A value that Python passes to the engine.
pub trait FromPy: Sized {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self>;

    /// Converts a sequence of these values.
    fn vec_from_py(value: &Bound<'_, PyAny>) -> PyResult<Vec<Self>> {
        value.try_iter()?.map(|item| Self::from_py(&item?)).collect()
    }
}

/// An argument of an interface type.
pub struct In<T>(pub T);

impl<'py, T: FromPy> FromPyObject<'_, 'py> for In<T> {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        T::from_py(&value).map(Self)
    }
}

/// A result of an interface type.
pub struct Out<T>(pub T);

impl<'py, T: ToPy> IntoPyObject<'py> for Out<T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> Converted<'py> {
        self.0.to_py(py)
    }
}

/// Returns a generated Python class, which is imported on first use.
macro_rules! class {
    ($py:ident, $module:ident . $name:ident) => {{
        static CLASS: pyo3::sync::PyOnceLock<Py<pyo3::types::PyType>> = pyo3::sync::PyOnceLock::new();
        CLASS.import($py, concat!("natsfleet.shared.engine.", stringify!($module)), stringify!($name))?
    }};
}

/// Calls a class with the variables as arguments: by position in parentheses, by name in braces.
macro_rules! instance {
    ($py:ident, $module:ident . $name:ident ($($field:ident),*)) => {
        $crate::convert::by_position(class!($py, $module.$name), &[$($field),*])
    };
    ($py:ident, $module:ident . $name:ident {$($field:ident),*}) => {
        $crate::convert::by_name(class!($py, $module.$name), &[$((pyo3::intern!($py, stringify!($field)), $field)),*])
    };
}

/// Builds a struct or a variant from the attributes of the same names.
macro_rules! fields {
    ($value:ident, $($path:ident)::+ {$($field:ident),*}) => {
        $($path)::+ { $($field: FromPy::from_py(&$value.getattr(pyo3::intern!($value.py(), stringify!($field)))?)?),* }
    };
}

pub(crate) use {class, fields, instance};

pub fn by_position<'py>(class: &Bound<'py, PyAny>, values: &[&dyn ToPy]) -> Converted<'py> {
    class.call1(PyTuple::new(class.py(), values.iter().map(Out))?)
}

pub fn by_name<'py>(class: &Bound<'py, PyAny>, values: &[(&Bound<'py, PyString>, &dyn ToPy)]) -> Converted<'py> {
    let keywords = PyDict::new(class.py());
    values.iter().try_for_each(|(name, value)| keywords.set_item(name, Out(value)))?;
    class.call((), Some(&keywords))
}

/// Returns what selects the variant of an enum: a string itself, and otherwise the name of its class.
pub fn variant<'py>(value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyString>> {
    value.cast::<PyString>().map_or_else(|_| value.get_type().name(), |text| Ok(text.clone()))
}

pub fn unknown_variant(name: &str, variant: &str) -> PyErr {
    PyValueError::new_err(format!("{variant:?} is no {name}"))
}

macro_rules! scalars {
    ($($scalar:ty),*) => {$(
        impl ToPy for $scalar {
            fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
                self.into_bound_py_any(py)
            }
        }

        impl FromPy for $scalar {
            fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
                value.extract()
            }
        }
    )*};
}

scalars!(bool, u16, u32, u64, usize, i64, f64, String);

/// The configurations and positions that both sides know in the JSON form of the JetStream API.
macro_rules! documents {
    ($($document:ty),*) => {$(
        impl ToPy for $document {
            fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
                serde_json::to_vec(self).map_err(|error| PyValueError::new_err(error.to_string()))?.to_py(py)
            }
        }

        impl FromPy for $document {
            fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
                serde_json::from_slice(value.extract()?).map_err(|error| PyValueError::new_err(error.to_string()))
            }
        }
    )*};
}

documents!(StreamConfig, ConsumerConfig, ConsumerState, serde_json::Value);

impl ToPy for u8 {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        self.into_bound_py_any(py)
    }

    fn slice_to_py<'py>(items: &[Self], py: Python<'py>) -> Converted<'py> {
        Ok(PyBytes::new(py, items).into_any())
    }
}

impl FromPy for u8 {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        value.extract()
    }

    fn vec_from_py(value: &Bound<'_, PyAny>) -> PyResult<Vec<Self>> {
        value.extract()
    }
}

impl ToPy for () {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        Ok(py.None().into_bound(py))
    }
}

impl ToPy for str {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        self.into_bound_py_any(py)
    }
}

impl<T: ToPy> ToPy for [T] {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        T::slice_to_py(self, py)
    }
}

impl<T: ToPy> ToPy for Vec<T> {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        T::slice_to_py(self, py)
    }
}

impl<T: ToPy, const N: usize> ToPy for [T; N] {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        PyTuple::new(py, self.iter().map(Out))?.into_bound_py_any(py)
    }
}

impl<T: ToPy + ?Sized> ToPy for &T {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        T::to_py(self, py)
    }
}

impl<T: ToPy + ?Sized> ToPy for Box<T> {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        T::to_py(self, py)
    }
}

impl<T: ToPy> ToPy for Option<T> {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        self.as_ref().map_or_else(|| ().to_py(py), |value| value.to_py(py))
    }
}

impl<K: ToPy, V: ToPy> ToPy for BTreeMap<K, V> {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        let map = PyDict::new(py);
        self.iter().try_for_each(|(key, value)| map.set_item(Out(key), Out(value)))?;
        Ok(map.into_any())
    }
}

impl ToPy for EncodedJson {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        static CLASS: pyo3::sync::PyOnceLock<Py<pyo3::types::PyType>> = pyo3::sync::PyOnceLock::new();
        CLASS.import(py, "msgspec", "Raw")?.call1((self.0.to_py(py)?,))
    }
}

impl ToPy for CloseReason {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        static CLASS: pyo3::sync::PyOnceLock<Py<pyo3::types::PyType>> = pyo3::sync::PyOnceLock::new();
        CLASS.import(py, "natsfleet.shared.wire.close_reasons", "CloseReason")?.call1((self.code(),))
    }
}

impl FromPy for CloseReason {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        let code = value.extract()?;
        Self::from_code(code).ok_or_else(|| unknown_variant("close reason", &code.to_string()))
    }
}

impl<T: FromPy> FromPy for Vec<T> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        T::vec_from_py(value)
    }
}

impl<T: FromPy, const N: usize> FromPy for [T; N] {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        T::vec_from_py(value)?.try_into().map_err(|_| PyValueError::new_err(format!("expected {N} items")))
    }
}

impl<A: FromPy, B: FromPy> FromPy for (A, B) {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        value.extract().map(|(In(first), In(second))| (first, second))
    }
}

impl FromPy for Box<[u8]> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        u8::vec_from_py(value).map(Into::into)
    }
}

impl FromPy for Box<str> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        value.extract::<&str>().map(Into::into)
    }
}

impl<T: FromPy> FromPy for Box<T> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        T::from_py(value).map(Box::new)
    }
}

impl<T: FromPy> FromPy for Arc<T> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        T::from_py(value).map(Arc::new)
    }
}

impl<T: FromPy> FromPy for Option<T> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        (!value.is_none()).then(|| T::from_py(value)).transpose()
    }
}

impl<K: FromPy + Ord, V: FromPy> FromPy for BTreeMap<K, V> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        value.cast::<PyDict>()?.iter().map(|(key, value)| Ok((K::from_py(&key)?, V::from_py(&value)?))).collect()
    }
}
