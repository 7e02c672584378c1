//! Compiled permissions, subject mappings and imports.

use std::fmt::Display;
use std::sync::Arc;

use natsfleet_core::imports::{self, ServiceImportSpec, StreamImportSpec};
use natsfleet_core::subjects::mapping::{self, MappingSpec};
use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::convert::{FromPy, In};

impl FromPy for Arc<Permissions> {
    fn from_py(value: &Bound<'_, PyAny>) -> PyResult<Self> {
        Ok(Arc::clone(&value.cast::<CompiledPermissions>()?.get().0))
    }
}

fn value_error(error: impl Display) -> PyErr {
    PyValueError::new_err(error.to_string())
}

/// Returns whether only servers may publish to `subject`, regardless of permissions. `system` says whether the client is
/// in the system account.
#[pyfunction]
fn is_reserved_subject(subject: &str, system: bool) -> bool {
    natsfleet_core::connections::is_reserved(subject.as_bytes(), system)
}

/// Returns why `source` cannot be mapped to `destination`, in nats-server's words, or None if it can.
#[pyfunction]
fn find_transform_error(source: &[u8], destination: &[u8]) -> Option<String> {
    mapping::Transform::compile(source, destination).err().map(|error| error.to_string())
}

/// Returns the number in `$n` or `{{wildcard(n)}}`, or None for any other token.
#[pyfunction]
fn find_wildcard_reference(token: &[u8]) -> Option<i64> {
    mapping::wildcard_reference(token)
}

/// A user's permissions, compiled once and shared by all of the user's connections.
#[pyclass(frozen)]
pub struct CompiledPermissions(pub Arc<Permissions>);

#[pymethods]
impl CompiledPermissions {
    /// With `read_deny`, stream reads obey the subscribe permissions too. Raises ValueError for an invalid subject.
    #[new]
    fn new(spec: In<PermissionsSpec>, read_deny: Option<Vec<Vec<u8>>>) -> PyResult<Self> {
        let permissions = Permissions::compile(&spec.0).map_err(value_error)?;
        Ok(Self(Arc::new(match read_deny {
            Some(deny) => permissions.with_read_scope(spec.0.subscribe_allow.as_deref(), &deny),
            None => permissions,
        })))
    }

    /// Returns whether the user may publish to `subject`.
    fn can_publish(&self, subject: &[u8]) -> bool {
        self.0.can_publish(subject)
    }

    /// Returns whether the user may subscribe to `subject`, optionally in a queue group.
    #[pyo3(signature = (subject, queue=None))]
    fn can_subscribe(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        self.0.can_subscribe(subject, queue)
    }
}

/// One account's subject mappings, compiled for a given cluster.
#[pyclass(frozen)]
pub struct Mappings(pub Arc<mapping::Mappings>);

#[pymethods]
impl Mappings {
    /// Raises ValueError with nats-server's message for an invalid mapping.
    #[new]
    fn new(specs: In<Vec<MappingSpec>>, cluster: &str) -> PyResult<Self> {
        mapping::Mappings::compile(&specs.0, cluster.as_bytes()).map(Arc::new).map(Self).map_err(value_error)
    }
}

/// The stream and service imports of one account.
#[pyclass(frozen)]
pub struct Imports(pub Arc<imports::Imports>);

#[pymethods]
impl Imports {
    /// `name` and `server` are the account's name and the server's ID as JSON strings. Raises ValueError if an import's
    /// subjects are incompatible.
    #[new]
    fn new(
        name: &[u8],
        server: &[u8],
        streams: In<Vec<StreamImportSpec>>,
        services: In<Vec<ServiceImportSpec>>,
    ) -> PyResult<Self> {
        imports::Imports::compile(name, server, streams.0, services.0).map(Arc::new).map(Self).map_err(value_error)
    }
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<CompiledPermissions>()?;
    module.add_class::<Mappings>()?;
    module.add_class::<Imports>()?;
    module.add_function(wrap_pyfunction!(find_transform_error, module)?)?;
    module.add_function(wrap_pyfunction!(find_wildcard_reference, module)?)?;
    module.add_function(wrap_pyfunction!(is_reserved_subject, module)?)
}
