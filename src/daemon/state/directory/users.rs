//! Users in the directory: made and removed by admins, read by the node that signs a certificate.
use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::Role;
use isx_protocol::operator::Told;
use isx_protocol::request::Response;
use isx_protocol::user::{USERS_MAX, User, is_user_name};

impl Directory {
    /// All users, or the one with this name.
    pub fn users(&self, name: Option<&str>) -> Vec<User> {
        let wanted = |user: &&User| name.is_none_or(|name| name == user.name);
        self.users.values().filter(wanted).cloned().collect()
    }

    pub(super) fn create_user(&mut self, name: &str, role: Role, by: &str, state: &mut dyn State) -> Response {
        let refused =
            |code, text: String| Response::Error(WireError::new(code, format!("{text}; nothing was changed")));
        if !is_user_name(name) {
            let text = "a user's name has 1 to 40 of a-z, 0-9 and -, which is not at an end";
            return refused(Code::BadRequest, text.to_owned());
        }
        if !matches!(role, Role::Viewer | Role::Writer | Role::Admin) {
            return refused(Code::BadRequest, "a user is viewer, writer or admin".to_owned());
        }
        match self.users.get(name) {
            // The same order a second time.
            Some(known) if known.role == role && known.removed_ms.is_none() => return told(known.clone()),
            Some(known) if known.removed_ms.is_some() => {
                // A client may still hold a certificate of that name.
                return refused(
                    Code::Exists,
                    format!("user {name} was removed, and its name is not given again"),
                );
            }
            Some(known) => {
                let text = format!("user {name} exists with another role, {:?}", known.role).to_lowercase();
                return refused(Code::Exists, text);
            }
            None if self.users.len() >= USERS_MAX => {
                return refused(Code::BadRequest, format!("there are {USERS_MAX} users already"));
            }
            None => {}
        }
        let response = self.put_user(name, role, by, None, state);
        self.list_users(state);
        response
    }

    /// A second removal answers what the first did.
    pub(super) fn remove_user(&mut self, name: &str, by: &str, state: &mut dyn State) -> Response {
        match self.users.get(name).cloned() {
            None => {
                let text = format!("there is no user {name:.60}; nothing was changed");
                Response::Error(WireError::new(Code::NoSuchUser, text))
            }
            Some(known) if known.removed_ms.is_some() => told(known),
            Some(known) => {
                self.remove_http_tokens(|_, token| token.user() == Some(name), state);
                let wall_ms = self.wall_ms;
                let response = self.put_user(name, known.role, by, Some(wall_ms), state);
                self.bar_removed_users(state);
                self.end_orphaned_tokens(state);
                let (user, rate) = (name.to_owned(), None);
                self.set_quota(&isx_protocol::quota::QuotaChange::Rate { user, rate }, state);
                response
            }
        }
    }

    fn put_user(
        &mut self,
        name: &str,
        role: Role,
        by: &str,
        removed_ms: Option<u64>,
        state: &mut dyn State,
    ) -> Response {
        let known = self.users.get(name);
        let user = User {
            name: name.to_owned(),
            role,
            by: known.map_or(by, |known| &known.by).chars().take(64).collect(),
            made_ms: known.map_or(self.wall_ms, |known| known.made_ms),
            removed_ms,
        };
        put(state, b'u', name.as_bytes(), &user);
        self.users.insert(name.to_owned(), user.clone());
        told(user)
    }
}

fn told(user: User) -> Response {
    Response::Told(Box::new(Told::Users(vec![user])))
}
