//! Which request does what.

use crate::call::Call;
use crate::outcome::{Code, Decided, Outcome};
use crate::protocol::Method::{self, Delete, Get, Post, Put};

impl Call<'_> {
    pub(crate) fn route(&self, method: Method) -> Decided<Outcome> {
        let path = Vec::from_iter(self.target.path.iter().map(String::as_str));
        let scope = path.get(1).copied().unwrap_or_default();
        let body = match (method, &path[..]) {
            (Get, ["schemas", "ids", id]) => self.get_id(id)?,
            (Get, ["schemas", "ids", id, "schema"]) => self.get_id_text(id)?,
            (Get, ["schemas", "ids", id, "subjects"]) => self.get_id_subjects(id)?,
            (Get, ["schemas", "ids", id, "versions"]) => self.get_id_versions(id)?,
            (Get, ["schemas", "guids", guid]) => self.get_guid(guid)?,
            (Get, ["schemas", "guids", guid, "ids"]) => self.get_guid_ids(guid)?,
            (Get, ["schemas", "types"]) => r#"["JSON","PROTOBUF","AVRO"]"#.to_owned(),
            (Get, ["schemas"]) => self.get_schemas()?,
            (Get, ["subjects"]) => self.get_subjects()?,
            (Get, ["subjects", name, "versions"]) => self.get_versions(name)?,
            (Get, ["subjects", name, "versions", number]) => self.get_version(name, number)?,
            (Get, ["subjects", name, "versions", number, "schema"]) => self.get_version_text(name, number)?,
            (Get, ["subjects", name, "versions", number, "referencedby"]) => {
                self.get_referrers(name, number)?
            }
            (Get, ["subjects", name, "metadata"]) => self.get_by_metadata(name)?,
            (Get, ["contexts"]) => self.get_contexts()?,
            (Get, ["config"] | ["config", _]) => self.get_config(scope)?,
            (Get, ["mode"] | ["mode", _]) => self.get_mode(scope)?,
            // Confluent's clients ask this first, and stop at any error.
            (Get, ["associations", ..]) => "[]".to_owned(),
            (Get | Post, [""]) => "{}".to_owned(),
            (Post, ["subjects", name]) => self.look_up(name)?,
            (Post, ["compatibility", "subjects", name, "versions"]) => self.check(name, None)?,
            (Post, ["compatibility", "subjects", name, "versions", number]) => {
                self.check(name, Some(number))?
            }
            (Post, ["subjects", name, "versions"]) => return self.register(name),
            (Post, ["import"]) => return self.import(),
            (Put, ["config"] | ["config", _]) => return self.put_config(scope),
            (Put, ["mode"] | ["mode", _]) => return self.put_mode(scope),
            (Delete, ["config"] | ["config", _]) => return self.delete_config(scope),
            (Delete, ["mode"] | ["mode", _]) => return self.delete_mode(scope),
            (Delete, ["subjects", name]) => return self.delete_subject(name),
            (Delete, ["subjects", name, "versions", number]) => return self.delete_version(name, number),
            (Delete, ["contexts", name]) => return self.delete_context(name),
            // No newer state would change this answer.
            _ => return Ok(Outcome::Respond(Code::NoRoute.response("The registry has no such request."))),
        };
        Ok(Outcome::ok(body))
    }
}
