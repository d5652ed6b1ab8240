//! Reads and changes the routes in a service's label.

use anyhow::{Context as _, bail};
use shoal_api_types::Labels;
use shoal_proto::extension::routes::ROUTE;
use shoal_proto::network::route::{Route, parse_host, parse_routes};

/// Returns the routes for display. A label that is not valid can only come from dockerd, where it has no effect.
pub(super) fn of(labels: &Labels) -> Vec<Route> {
    let routes = labels.get(ROUTE).and_then(|text| parse_routes(text).ok());
    routes.unwrap_or_default()
}

/// Applies `--route-rm`, and then `--route-add`. An added route replaces the one with its host and path, but
/// keeps the guards that it does not name, unless it is `open`.
pub(super) fn change(
    labels: &mut Labels,
    added: &[String],
    removed: &[String],
) -> anyhow::Result<()> {
    if added.is_empty() && removed.is_empty() {
        return Ok(());
    }

    let parse = |text: &str| parse_routes(text).map_err(anyhow::Error::msg);
    let present = labels.get(ROUTE).map(|text| parse(text)).transpose();
    let mut routes = present.context("invalid routes")?.unwrap_or_default();

    for text in removed {
        let place = place(text).context("invalid --route-rm")?;
        if !routes.iter().any(|route| route.has_place_of(&place)) {
            bail!(
                "the service has no route {}{}: see `shoal route ls`",
                place.host,
                place.path
            );
        }
        routes.retain(|route| !route.has_place_of(&place));
    }

    for text in added {
        for route in parse(text).context("invalid --route-add")? {
            match routes.iter_mut().find(|old| old.has_place_of(&route)) {
                Some(old) => *old = with_guards(route, old),
                None => routes.push(route),
            }
        }
    }

    labels.remove(ROUTE);
    if !routes.is_empty() {
        labels.insert(
            ROUTE.to_owned(),
            Vec::from_iter(routes.iter().map(written)).join(" "),
        );
    }
    Ok(())
}

fn with_guards(mut route: Route, old: &Route) -> Route {
    if !route.is_open {
        if route.allowed.is_empty() {
            route.allowed.clone_from(&old.allowed);
        }
        route.password = route.password.or_else(|| old.password.clone());
    }
    route
}

/// Returns the places whose guards the flags lift, also if the spec lacks them. [`change`] refuses invalid flags.
pub(super) fn lifted(added: &[String], removed: &[String]) -> Vec<String> {
    let added = added.iter().filter_map(|text| parse_routes(text).ok());
    let opened = added.flatten().filter(|route| route.is_open);
    let all = opened.chain(removed.iter().filter_map(|text| place(text).ok()));
    Vec::from_iter(all.map(|route| format!("{}{}", route.host, route.path)))
}

/// Reads `HOST[/PATH]`. A scheme, a port and options are ignored, so that the text that added a route removes it.
fn place(text: &str) -> anyhow::Result<Route> {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let place = rest.split_once(':').map_or(rest, |(place, _)| place);
    let (host, path) = place.split_at(place.find('/').unwrap_or(place.len()));
    Ok(Route {
        host: parse_host(host).map_err(anyhow::Error::msg)?,
        path: path.trim_end_matches('/').to_owned(),
        ..Route::default()
    })
}

/// Writes a route as `--route` takes it.
pub(super) fn written(route: &Route) -> String {
    let Route {
        host,
        path,
        port,
        is_plain,
        strips_prefix,
        uses_http2,
        redirected,
        certificate,
        is_sticky,
        allowed,
        password,
        is_open,
    } = route;

    let scheme = if *is_plain { "http://" } else { "" };
    let mut words = vec![format!("{scheme}{host}{path}:{port}")];
    words.extend(strips_prefix.then(|| "strip-prefix".to_owned()));
    words.extend(uses_http2.then(|| "h2c".to_owned()));
    words.extend(is_sticky.then(|| "sticky".to_owned()));
    words.extend(allowed.iter().map(|subnet| format!("allow={subnet}")));
    words.extend(password.iter().map(|secret| format!("password={secret}")));
    words.extend(is_open.then(|| "open".to_owned()));
    words.extend(
        redirected
            .iter()
            .map(|host| format!("redirect-from={host}")),
    );
    if let Some(own) = certificate {
        words.push(format!("certificate={}", own.chain));
        words.extend((own.key != own.chain).then(|| format!("key={}", own.key)));
    }
    words.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(present: &str, added: &str, removed: &str) -> anyhow::Result<Option<String>> {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        let mut labels = Labels::from([(ROUTE.to_owned(), present.to_owned())]);
        change(&mut labels, &words(added), &words(removed))?;
        Ok(labels.remove(ROUTE))
    }

    #[test]
    fn other_routes_keep_their_options() {
        let kept = "a.test/api:80,strip-prefix,h2c,sticky,allow=10.0.0.0/8,password=p,\
                    redirect-from=b.test,certificate=c,key=k";
        let present = format!("{kept}\na.test:81,h2c\nc.test:82\n");
        let label = changed(&present, "http://A.test:90 d.test:91", "c.test").unwrap();
        assert_eq!(label, Some(format!("{kept} http://a.test:90 d.test:91")));
    }

    #[test]
    fn an_added_route_keeps_the_guards_that_it_does_not_name() {
        let present = "a.test:80,allow=10.0.0.0/8,password=p";
        for (added, removed, expected) in [
            ("a.test:81", "", "a.test:81,allow=10.0.0.0/8,password=p"),
            (
                "a.test:80,password=q",
                "",
                "a.test:80,allow=10.0.0.0/8,password=q",
            ),
            ("a.test:80,open", "", "a.test:80,open"),
            ("a.test:80", "a.test", "a.test:80"),
        ] {
            assert_eq!(changed(present, added, removed).unwrap().unwrap(), expected);
        }

        let added = ["a.test/api:80,open b.test:80".to_owned()];
        assert_eq!(
            lifted(&added, &["c.test".to_owned()]),
            ["a.test/api", "c.test"]
        );
    }

    #[test]
    fn the_last_route_takes_the_label_along() {
        for text in ["a.test/api", "https://A.test/api/", "a.test/api:80,h2c"] {
            assert_eq!(changed("a.test/api:80", "", text).unwrap(), None);
        }
    }

    #[test]
    fn a_mistyped_route_is_refused() {
        assert!(changed("a.test/api:80", "", "a.test").is_err());
        assert!(changed("a.test/api:80", "b.test", "").is_err());
    }
}
