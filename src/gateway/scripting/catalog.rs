//! A set of compiled libraries in which no name occurs twice, and its encoding.
//!
//! The encoding is the value in the mesh, and the payload of `FUNCTION DUMP`: `MAGIC`, each library's text after its
//! length in 4 big-endian bytes, and the SHA1 of all that in 40 digits.

use super::compiler::Compiler;
use crate::resp::reply::Reply;
use bytes::{Buf, Bytes};
use meshwork_lua::{Function, Library, sha1_hex};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

const MAGIC: &[u8] = b"meshwork functions 1\n";
const CHECKSUM_BYTES: usize = 40;

/// A library with its text.
pub(crate) struct Source {
    pub(crate) text: Bytes,
    pub(crate) library: Library,
}

impl Source {
    pub(super) async fn compile(compiler: &Compiler, text: &Bytes) -> Result<Arc<Self>, Reply> {
        let library = compiler.run(text, Library::compile).await.map_err(Reply::Error)?;
        // The text must not pin a receive buffer, or the value that it came from.
        Ok(Arc::new(Self { text: Bytes::copy_from_slice(text), library }))
    }
}

/// See the module.
#[derive(Clone, Default)]
pub(crate) struct Catalog {
    libraries: BTreeMap<String, Arc<Source>>,
    /// Each function's library and its index there, by its name in lowercase.
    functions: HashMap<Vec<u8>, (Arc<Source>, usize)>,
}

impl Catalog {
    pub(crate) fn libraries(&self) -> impl ExactSizeIterator<Item = &Arc<Source>> {
        self.libraries.values()
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    pub(crate) fn has_library(&self, name: &str) -> bool {
        self.libraries.contains_key(name)
    }

    /// The function of this name, whatever its case.
    pub(crate) fn function(&self, name: &[u8]) -> Option<(&Library, &Function)> {
        let (source, index) = self.functions.get(&name.to_ascii_lowercase())?;
        Some((&source.library, &source.library.functions[*index]))
    }

    /// Returns whether there was such a library.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        self.functions.retain(|_, (source, _)| source.library.name != name);
        self.libraries.remove(name).is_some()
    }

    /// Adds libraries in place of those with the same names. Fails if a function's name is taken.
    pub(crate) fn replace(&mut self, sources: &[Arc<Source>]) -> Result<(), Reply> {
        for source in sources {
            self.remove(&source.library.name);
        }
        for source in sources {
            if self.libraries.insert(source.library.name.clone(), source.clone()).is_some() {
                return Err(Reply::err(format_args!("Library {} already exists", source.library.name)));
            }
            for (index, Function { name, .. }) in source.library.functions.iter().enumerate() {
                if self.functions.insert(name.to_ascii_lowercase().into_bytes(), (source.clone(), index)).is_some() {
                    return Err(Reply::err(format_args!("Function {name} already exists")));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut encoded = MAGIC.to_vec();
        for Source { text, .. } in self.libraries().map(|source| &**source) {
            encoded.extend(u32::try_from(text.len()).expect("a text has 1 MiB").to_be_bytes());
            encoded.extend_from_slice(text);
        }
        encoded.extend(sha1_hex(&encoded).into_bytes());
        encoded.into()
    }

    /// Compiles the libraries of an encoding. It reuses this catalog's libraries.
    pub(super) async fn decode(&self, compiler: &Compiler, encoded: &Bytes) -> Result<Vec<Arc<Source>>, Reply> {
        let malformed =
            || Reply::err("payload version or checksum are wrong; `meshwork import` copies Redis' libraries");
        let mut sources = Vec::new();
        for text in texts_of(encoded).ok_or_else(malformed)? {
            sources.push(match self.libraries().find(|known| known.text == text) {
                Some(known) => known.clone(),
                None => Source::compile(compiler, &text).await?,
            });
        }
        Ok(sources)
    }
}

pub(super) fn texts_of(encoded: &Bytes) -> Option<Vec<Bytes>> {
    let (content, checksum) = encoded.split_at(encoded.len().checked_sub(CHECKSUM_BYTES)?);
    let mut rest = content.strip_prefix(MAGIC).filter(|_| sha1_hex(content).as_bytes() == checksum)?;
    let mut texts = Vec::new();
    while !rest.is_empty() {
        let length = rest.try_get_u32().ok()? as usize;
        texts.push(encoded.slice_ref(rest.split_off(..length)?));
    }
    Some(texts)
}
