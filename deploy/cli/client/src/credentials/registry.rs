//! Names of registries, as images, users and configuration files write them.

/// Registry of images without a registry in their names.
const DOCKER_HUB: &str = "docker.io";

/// Address under which docker stores the login of Docker Hub.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// Host name and optional port of a registry, such as `reg.example:5000`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registry(String);

impl Registry {
    pub fn docker_hub() -> Self {
        Self(DOCKER_HUB.to_owned())
    }

    /// Returns the registry of an image. The first part of an image's name is a registry only if it
    /// cannot be the name of a user on Docker Hub.
    pub fn of_image(name: &str) -> Self {
        match name.split_once('/') {
            Some((first, _))
                if first.contains(['.', ':'])
                    || first == "localhost"
                    || first.contains(|letter: char| letter.is_uppercase()) =>
            {
                Self::at(first)
            }
            Some(_) | None => Self::docker_hub(),
        }
    }

    /// Returns the registry at an address, which may have a scheme and a path.
    pub fn at(address: &str) -> Self {
        let address = address.trim();
        let bare = address.split_once("://").map_or(address, |(_, rest)| rest);
        let host = bare.split('/').next().unwrap_or_default().to_lowercase();
        match host.as_str() {
            "index.docker.io" | "registry-1.docker.io" | "auth.docker.io" => Self::docker_hub(),
            _ => Self(host),
        }
    }

    /// Returns the registry that a user has named on the command line, or Docker Hub.
    pub fn chosen(server: Option<&str>) -> Self {
        match server.unwrap_or_default() {
            "" => Self::docker_hub(),
            server => Self::at(server),
        }
    }

    /// Returns the registry as the names of images contain it.
    pub fn domain(&self) -> &str {
        &self.0
    }

    /// Returns the address under which docker stores the registry's login.
    pub fn key(&self) -> &str {
        if self.0 == DOCKER_HUB {
            DOCKER_HUB_KEY
        } else {
            &self.0
        }
    }

    /// Returns whether a key of a configuration file means the whole registry, not a part of it.
    pub(super) fn is_whole(&self, key: &str) -> bool {
        let bare = key.split_once("://").map_or(key, |(_, rest)| rest);
        let path = bare.split_once('/').map_or("", |(_, path)| path);
        self.fits(key) && ["", "v1", "v2"].contains(&path.trim_end_matches('/'))
    }

    /// Returns whether a key of a configuration file means this registry.
    pub(super) fn fits(&self, key: &str) -> bool {
        fn without_default_port(name: &str) -> &str {
            name.strip_suffix(":443").unwrap_or(name)
        }
        without_default_port(&self.0) == without_default_port(&Self::at(key).0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn images_name_their_registry() {
        for (image, registry) in [
            ("busybox", "docker.io"),
            ("busybox:1.36", "docker.io"),
            ("user/app", "docker.io"),
            ("docker.io/user/app", "docker.io"),
            ("index.docker.io/app", "docker.io"),
            ("localhost/app", "localhost"),
            ("reg.test/app@sha256:00", "reg.test"),
            ("reg:5000/team/app:1", "reg:5000"),
            ("[::1]:5000/app", "[::1]:5000"),
        ] {
            assert_eq!(Registry::of_image(image).domain(), registry, "{image}");
        }
    }

    #[test]
    fn docker_hub_has_an_old_address() {
        let hub = Registry::of_image("busybox");
        assert_eq!(hub.key(), "https://index.docker.io/v1/");
        for key in [
            hub.key(),
            "index.docker.io",
            "docker.io",
            "https://registry-1.docker.io",
        ] {
            assert!(hub.fits(key), "{key}");
        }
        assert!(!hub.fits("reg.test"));
    }

    proptest! {
        #[test]
        fn schemes_and_paths_do_not_matter(
            scheme in "(https?://)?",
            host in "[a-z]{1,8}\\.[a-z]{2,3}(:[1-9][0-9]{1,3})?",
            path in "(/|/v[12]/?|/team/app)?",
        ) {
            let registry = Registry::of_image(&format!("{host}/app"));
            prop_assert_eq!(registry.domain(), &host);
            let key = format!("{scheme}{host}{path}");
            prop_assert!(registry.fits(&key), "{}", key);
            let other = format!("{scheme}other-{host}{path}");
            prop_assert!(!registry.fits(&other));
        }
    }
}
