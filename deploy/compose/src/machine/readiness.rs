//! Decides whether a container has the state that a command waits for.

use serde_json::Value;

use super::json::{items, text};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    Healthy,
    /// The container has exited with code 0, and does not restart.
    Completed,
    /// The goal of `up --wait`: healthy or, without a health check, running or completed.
    Ready,
}

impl Goal {
    /// Returns whether a container has reached the goal. `container` is the API's description. An
    /// error means that waiting is useless, and ends a sentence that begins with the container.
    pub fn is_reached(self, container: &Value) -> Result<bool, String> {
        let state = &container["State"];
        let code = &state["ExitCode"];
        let test = text(&container["Config"]["Healthcheck"]["Test"][0]);
        let has_check = !matches!(test, "" | "NONE");

        match (self, text(&state["Status"])) {
            (Self::Healthy, _) if !has_check => Err("has no health check".to_owned()),
            (Self::Completed, "running" | "restarting") => Ok(false),
            (Self::Completed, "exited") if code == 0 => Ok(true),
            (Self::Ready, "exited") if code == 0 && !has_check => Ok(true),
            (_, "exited" | "restarting") => Err(format!("exited with code {code}")),
            (_, "running") if has_check => is_healthy(&state["Health"]),
            (_, "running") => Ok(true),
            (_, "created") => Err("has not started".to_owned()),
            (_, status) => Err(format!("is {status}")),
        }
    }
}

fn is_healthy(health: &Value) -> Result<bool, String> {
    if health["Status"] != "unhealthy" {
        return Ok(health["Status"] == "healthy");
    }
    let last = items(&health["Log"]).last();
    match last.map_or("", |probe| text(&probe["Output"]).trim()) {
        "" => Err("is unhealthy".to_owned()),
        output => Err(format!("is unhealthy: {output}")),
    }
}
