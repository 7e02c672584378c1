//! Safe wrappers around the X.509 parser and chain verifier of AWS-LC, which `aws-lc-rs` does not expose.

use std::ffi::{c_int, c_long, c_uint, c_ulong, CStr};
use std::fmt;
use std::net::IpAddr;
use std::ptr::{self, NonNull};

use aws_lc_sys as lc;

/// The most intermediate certificates in a verified chain.
const INTERMEDIATES_MAX: c_int = 16;
/// As in Go, the subject's common name is never taken for a host name.
const IGNORE_COMMON_NAME: c_uint = lc::X509_CHECK_FLAG_NEVER_CHECK_SUBJECT as c_uint;

/// An owned, non-null AWS-LC object and the function that releases it.
struct Owned<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    /// # Safety
    ///
    /// `object` is null, or the caller owns a reference to it that `free` releases.
    unsafe fn new(object: *mut T, free: unsafe extern "C" fn(*mut T)) -> Option<Self> {
        NonNull::new(object).map(|object| Self(object, free))
    }

    fn as_ptr(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: `new` requires that this function releases this object, and it runs once.
        unsafe { (self.1)(self.as_ptr()) }
    }
}

/// The algorithm of a public key, with its size in bits where that varies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyType {
    Rsa(c_int),
    Ecdsa(c_int),
    Ed25519,
    Dsa,
    /// An RSA key that is restricted to PSS signatures.
    RsaPss,
    /// Another algorithm that AWS-LC knows, such as ML-DSA.
    Other,
    /// An unknown algorithm or curve, or a malformed key.
    Unreadable,
}

/// The side of a TLS connection that a certificate authenticates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Server,
    Client,
}

/// Why AWS-LC rejected a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VerifyError {
    UnknownIssuer,
    /// The leaf has the same subject as its issuer and no key identifier to tell the two apart.
    LooksSelfSigned,
    OutsideValidity,
    IssuerNotCa,
    NameConstraint,
    /// AWS-LC's description.
    Other(&'static str),
}

impl VerifyError {
    fn from_code(code: c_int) -> Self {
        match code {
            // An issuer with the same name but another key shows up as a bad signature.
            lc::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
            | lc::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
            | lc::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN
            | lc::X509_V_ERR_CERT_SIGNATURE_FAILURE => Self::UnknownIssuer,
            lc::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT => Self::LooksSelfSigned,
            lc::X509_V_ERR_CERT_HAS_EXPIRED | lc::X509_V_ERR_CERT_NOT_YET_VALID => Self::OutsideValidity,
            lc::X509_V_ERR_INVALID_CA => Self::IssuerNotCa,
            lc::X509_V_ERR_PERMITTED_VIOLATION | lc::X509_V_ERR_EXCLUDED_VIOLATION => Self::NameConstraint,
            _ => {
                // SAFETY: the function returns a string literal for every code.
                let text = unsafe { CStr::from_ptr(lc::X509_verify_cert_error_string(c_long::from(code))) };
                Self::Other(text.to_str().unwrap_or_default())
            }
        }
    }
}

/// A parsed certificate of any X.509 version.
pub(crate) struct Certificate {
    x509: Owned<lc::X509>,
    der: Box<[u8]>,
}

// SAFETY: the reference count of an `X509` is atomic, and nothing ties it to a thread.
unsafe impl Send for Certificate {}
// SAFETY: the certificate is never modified after parsing, and AWS-LC fills its caches under locks.
unsafe impl Sync for Certificate {}

impl Certificate {
    /// Parses exactly one DER certificate.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let length = c_long::try_from(der.len()).ok()?;
        let mut cursor = der.as_ptr();
        // SAFETY: `cursor` points to `length` readable bytes, which are copied. The caller owns the result.
        let x509 = unsafe { Owned::new(lc::d2i_X509(ptr::null_mut(), &mut cursor, length), lc::X509_free) };
        clear_errors();
        x509.filter(|_| cursor == der.as_ptr_range().end).map(|x509| Self { x509, der: der.into() })
    }

    pub(crate) fn der(&self) -> &[u8] {
        &self.der
    }

    /// Returns the DER SubjectPublicKeyInfo.
    pub(crate) fn spki(&self) -> Option<Vec<u8>> {
        let mut start = ptr::null_mut();
        // SAFETY: the key belongs to the live certificate. Given a null buffer, the encoder allocates one of the
        // returned length, which is copied and then freed.
        unsafe {
            let length = lc::i2d_X509_PUBKEY(lc::X509_get_X509_PUBKEY(self.x509.as_ptr()), &mut start);
            let buffer = Owned::new(start.cast(), lc::OPENSSL_free)?;
            Some(std::slice::from_raw_parts(buffer.as_ptr().cast::<u8>(), usize::try_from(length).ok()?).to_vec())
        }
    }

    /// Returns the DER subject name.
    pub(crate) fn subject(&self) -> Option<Vec<u8>> {
        let (mut start, mut length) = (ptr::null(), 0);
        // SAFETY: the name belongs to the live certificate, and on success so do the `length` bytes at `start`.
        unsafe {
            let found = lc::X509_NAME_get0_der(lc::X509_get_subject_name(self.x509.as_ptr()), &mut start, &mut length);
            (found == 1).then(|| std::slice::from_raw_parts(start, length).to_vec())
        }
    }

    pub(crate) fn key_type(&self) -> KeyType {
        // SAFETY: the certificate is live.
        let key = unsafe { lc::X509_get0_pubkey(self.x509.as_ptr()) };
        if key.is_null() {
            clear_errors();
            return KeyType::Unreadable;
        }
        // SAFETY: the key is not null and belongs to the certificate.
        match unsafe { (lc::EVP_PKEY_id(key), lc::EVP_PKEY_bits(key)) } {
            (lc::EVP_PKEY_RSA, bits) => KeyType::Rsa(bits),
            (lc::EVP_PKEY_EC, bits) => KeyType::Ecdsa(bits),
            (lc::EVP_PKEY_ED25519, _) => KeyType::Ed25519,
            (lc::EVP_PKEY_DSA, _) => KeyType::Dsa,
            (lc::EVP_PKEY_RSA_PSS, _) => KeyType::RsaPss,
            _ => KeyType::Other,
        }
    }

    /// Returns the name of the hash in the issuer's signature, if collisions can be found for it.
    pub(crate) fn broken_signature_hash(&self) -> Option<&'static str> {
        let mut hash = 0;
        // SAFETY: the certificate is live, and the function accepts null for the outputs that are not needed.
        unsafe {
            lc::X509_get_signature_info(
                self.x509.as_ptr(),
                &mut hash,
                ptr::null_mut(),
                ptr::null_mut(),
                ptr::null_mut(),
            )
        };
        clear_errors();
        match hash {
            lc::NID_md4 => Some("MD4"),
            lc::NID_md5 => Some("MD5"),
            lc::NID_sha1 => Some("SHA-1"),
            _ => None,
        }
    }

    /// Returns true if the extended key usage is absent or includes `purpose`.
    pub(crate) fn allows(&self, purpose: Purpose) -> bool {
        let usage = match purpose {
            Purpose::Server => lc::XKU_SSL_SERVER,
            Purpose::Client => lc::XKU_SSL_CLIENT,
        };
        // SAFETY: the certificate is live.
        let allowed = unsafe { lc::X509_get_extended_key_usage(self.x509.as_ptr()) };
        allowed & (usage | lc::XKU_ANYEKU) as u32 != 0
    }

    /// Returns true if the issuer name of this certificate is the subject of `other`. No signature is checked.
    pub(crate) fn names_as_issuer(&self, other: &Self) -> bool {
        // SAFETY: both names belong to live certificates.
        unsafe {
            let issuer = lc::X509_get_issuer_name(self.x509.as_ptr());
            lc::X509_NAME_cmp(issuer, lc::X509_get_subject_name(other.x509.as_ptr())) == 0
        }
    }

    /// Returns true if the certificate may sign others.
    pub(crate) fn is_ca(&self) -> bool {
        // SAFETY: the certificate is live.
        unsafe { lc::X509_check_ca(self.x509.as_ptr()) == 1 }
    }

    /// Returns how many intermediates may follow this CA certificate, if it limits them.
    pub(crate) fn path_length(&self) -> Option<usize> {
        // SAFETY: the certificate is live.
        usize::try_from(unsafe { lc::X509_get_pathlen(self.x509.as_ptr()) }).ok()
    }

    /// Returns true if a DNS alternative name equals `name`, ignoring case. A `*` matches only itself.
    pub(crate) fn has_dns_name(&self, name: &str) -> bool {
        let flags = IGNORE_COMMON_NAME | lc::X509_CHECK_FLAG_NO_WILDCARDS as c_uint;
        // SAFETY: the certificate is live, and `name` has the given length, which is not the 0 that stands for a C string.
        !name.is_empty()
            && unsafe {
                lc::X509_check_host(self.x509.as_ptr(), name.as_ptr().cast(), name.len(), flags, ptr::null_mut()) == 1
            }
    }

    /// Returns true if an IP alternative name equals `address`.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        let octets = match address.to_canonical() {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        // SAFETY: the certificate is live, and `octets` has the given length.
        unsafe { lc::X509_check_ip(self.x509.as_ptr(), octets.as_ptr(), octets.len(), 0) == 1 }
    }

    /// Builds and verifies a chain from this certificate to `root`, which need not be self-signed. Returns it leaf first.
    ///
    /// AWS-LC checks signatures, validity at `now_s` (Unix time), CA flags, path lengths, name constraints, policies
    /// and critical extensions.
    pub(crate) fn verify<'a>(
        &'a self,
        intermediates: &'a [Self],
        root: &'a Self,
        now_s: i64,
    ) -> Result<Vec<&'a Self>, VerifyError> {
        let outcome = self.verify_unless_out_of_memory(intermediates, root, now_s);
        clear_errors();
        outcome.unwrap_or(Err(VerifyError::from_code(lc::X509_V_ERR_OUT_OF_MEM)))
    }

    fn verify_unless_out_of_memory<'a>(
        &'a self,
        intermediates: &'a [Self],
        root: &'a Self,
        now_s: i64,
    ) -> Option<Result<Vec<&'a Self>, VerifyError>> {
        let (untrusted, trusted) = (borrowing_stack(intermediates)?, borrowing_stack(std::slice::from_ref(root))?);
        // SAFETY: each constructor is paired with its destructor. The context borrows the store, the stacks and the
        // certificates, and is declared last, so it is dropped first. The parameters and the chain belong to it.
        unsafe {
            let store = Owned::new(lc::X509_STORE_new(), lc::X509_STORE_free)?;
            let owner = Owned::new(lc::X509_STORE_CTX_new(), lc::X509_STORE_CTX_free)?;
            let context = owner.as_ptr();
            if lc::X509_STORE_CTX_init(context, store.as_ptr(), self.x509.as_ptr(), untrusted.as_ptr().cast()) != 1 {
                return None;
            }
            lc::X509_STORE_CTX_set0_trusted_stack(context, trusted.as_ptr().cast());
            let parameters = lc::X509_STORE_CTX_get0_param(context);
            let flags = lc::X509_V_FLAG_PARTIAL_CHAIN | lc::X509_V_FLAG_POLICY_CHECK;
            lc::X509_VERIFY_PARAM_set_flags(parameters, flags as c_ulong);
            lc::X509_VERIFY_PARAM_set_hostflags(parameters, IGNORE_COMMON_NAME);
            lc::X509_VERIFY_PARAM_set_depth(parameters, INTERMEDIATES_MAX);
            lc::X509_VERIFY_PARAM_set_time_posix(parameters, now_s);
            if lc::X509_verify_cert(context) != 1 {
                return Some(Err(VerifyError::from_code(lc::X509_STORE_CTX_get_error(context))));
            }
            let chain = lc::X509_STORE_CTX_get0_chain(context).cast();
            let find = |index| {
                let link = lc::OPENSSL_sk_value(chain, index).cast();
                [self, root].into_iter().chain(intermediates).find(|known| known.x509.as_ptr() == link)
            };
            (0..lc::OPENSSL_sk_num(chain)).map(find).collect::<Option<_>>().map(Ok)
        }
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("key", &self.key_type()).finish_non_exhaustive()
    }
}

/// Returns a stack of pointers to `certificates`. It does not own them and must not be used after they are dropped.
fn borrowing_stack(certificates: &[Certificate]) -> Option<Owned<lc::OPENSSL_STACK>> {
    // SAFETY: `OPENSSL_sk_free` releases the new stack and leaves its elements alone.
    let stack = unsafe { Owned::new(lc::OPENSSL_sk_new_null(), lc::OPENSSL_sk_free) }?;
    // SAFETY: the stack is live, and only stores the pointer.
    let push =
        |certificate: &Certificate| unsafe { lc::OPENSSL_sk_push(stack.as_ptr(), certificate.x509.as_ptr().cast()) };
    certificates.iter().all(|certificate| push(certificate) != 0).then_some(stack)
}

/// Empties this thread's error queue, so that a later call is not blamed for an earlier failure.
fn clear_errors() {
    // SAFETY: the function has no preconditions.
    unsafe { lc::ERR_clear_error() }
}
