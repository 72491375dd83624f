//! The calls behind `imprint schema`; see `schemas.proto`.

use crate::client::Client;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;

/// Reads and changes the schema registry.
#[derive(Debug, Clone)]
pub struct Schemas {
    client: Client,
}

impl Client {
    /// Returns a handle for the schema registry. A subject has the rights of its topic.
    pub fn schemas(&self) -> Schemas {
        Schemas {
            client: self.clone(),
        }
    }
}

macro_rules! calls {
    ($(#[$doc:meta] $name:ident($request:ident) -> $response:ident, $policy:ident;)*) => {$(
        #[$doc]
        ///
        /// # Errors
        /// `SCHEMA_NOT_FOUND`, `SCHEMA_INCOMPATIBLE`, `SCHEMA_REFUSED`, or one of the [common errors](ClientError#common-errors).
        pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, ClientError> {
            self.client.ask_with(request, Policy::$policy().large_replies(&self.client)).await
        }
    )*};
}

impl Schemas {
    calls! {
        /// One page of the subjects.
        list(ListSubjectsRequest) -> ListSubjectsResponse, idempotent;
        /// A schema by id, GUID or version.
        get(GetSchemaRequest) -> GetSchemaResponse, idempotent;
        /// The version of a subject that equals a schema.
        find(FindSchemaRequest) -> SchemaEntry, idempotent;
        /// Adds a compatible version, unless the subject has it.
        register(RegisterSchemaRequest) -> RegisterSchemaResponse, idempotent;
        /// Says why a schema would be incompatible.
        check(CheckSchemaRequest) -> CheckSchemaResponse, idempotent;
        /// Deletes a version or a subject. It is not repeated after an unknown outcome.
        delete(DeleteSchemaRequest) -> DeleteSchemaResponse, once;
        /// Sets a compatibility level or a mode.
        configure(ConfigureSchemasRequest) -> ConfigureSchemasResponse, idempotent;
        /// One page of all versions.
        export(ExportSchemasRequest) -> ExportSchemasResponse, idempotent;
        /// Adds versions with their ids.
        import(ImportSchemasRequest) -> ImportSchemasResponse, idempotent;
    }
}
