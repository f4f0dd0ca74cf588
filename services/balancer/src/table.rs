//! The routing table: the configuration joined with the registry's instances. It is replaced atomically; requests in flight
//! keep the old one.

use crate::backend::{Backend, InflightGuard};
use crate::config::{Pool as PoolConfig, Route as RouteConfig, parse_weight};
use crate::document::ConfigDocument;
use crate::failure_kind::{BackendFailureKind, summarize_failures};
use crate::health::HealthCheckConfig;
use crate::limit::RateLimiter;
use crate::selection::{BackendSelector, WeightedBackend};
use crate::trusts::TrustedIpRange;
use service_http1::strip_port;
use service_registry::{HealthStatus, InstanceWithHealth};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Routes and pools for one configuration revision.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    /// The configuration's revision; 0 before the first.
    pub(crate) revision: u64,
    /// Routes by exact host, longest path first.
    hosts: HashMap<String, Vec<Arc<CompiledRoute>>>,
    /// Wildcard routes, longest domain first.
    domains: Vec<(String, Vec<Arc<CompiledRoute>>)>,
    anywhere: Vec<Arc<CompiledRoute>>,
    pub(crate) pools: BTreeMap<String, Arc<BackendPool>>,
    pub(crate) ports: BTreeMap<String, Arc<BackendPool>>,
    pub(crate) trusts: Vec<TrustedIpRange>,
    /// By the name of their pool.
    pub(crate) checks: BTreeMap<String, HealthCheckConfig>,
}

#[derive(Debug)]
pub(crate) struct CompiledRoute {
    pub(crate) config: RouteConfig,
    pub(crate) pool: Arc<BackendPool>,
    pub(crate) limit: Option<Arc<RateLimiter>>,
}

#[derive(Debug)]
pub(crate) struct BackendPool {
    pub(crate) name: String,
    pub(crate) config: PoolConfig,
    pub(crate) members: Vec<WeightedBackend>,
    /// One for each instance that is critical in the registry. Those are not members.
    critical: Vec<BackendFailureKind>,
    chooser: BackendSelector,
}

impl RoutingTable {
    /// Builds the table of `document`; `serve` lists a service's instances. Backend and rate limiter state carries over from
    /// `before`.
    pub(crate) fn new(
        revision: u64,
        document: &ConfigDocument,
        before: &Self,
        serve: impl Fn(&str) -> Vec<InstanceWithHealth>,
    ) -> Self {
        let ConfigDocument { config, trusts, checks, .. } = document;
        let mut table = Self { revision, trusts: trusts.clone(), checks: checks.clone(), ..Self::default() };
        for (name, pool) in &config.pools {
            let (backends, critical) = match &pool.service {
                Some(service) => registry_backends(serve(service), pool.tag.as_ref()),
                None => (pool.backends.clone(), Vec::new()),
            };
            let known = before.pools.get(name);
            let known = |address: &str| {
                let members = known.into_iter().flat_map(|pool| &pool.members);
                members.map(|member| &member.backend).find(|backend| backend.address == address).cloned()
            };
            let member = |(address, weight): (String, u16)| {
                let backend = known(&address).unwrap_or_else(|| Arc::new(Backend::new(address)));
                WeightedBackend { backend, weight }
            };
            let members: Vec<WeightedBackend> = backends.into_iter().map(member).collect();
            let same = before.pools.get(name).filter(|known| {
                known.config == *pool && known.has_members(&members) && known.critical == critical
            });
            let pool = same.cloned().unwrap_or_else(|| {
                let chooser = BackendSelector::new(pool.choose, &members);
                Arc::new(BackendPool { name: name.clone(), config: pool.clone(), members, critical, chooser })
            });
            table.pools.insert(name.clone(), pool);
        }
        let pool = |name: &String| table.pools[name].clone();
        table.ports = config.ports.iter().map(|(port, to)| (port.clone(), pool(to))).collect();
        let mut domains = BTreeMap::<String, Vec<Arc<CompiledRoute>>>::new();
        for route in &config.routes {
            let limit = route.per_second.map(|per_second| {
                let same = before.routes().find(|known| known.config == *route);
                same.and_then(|known| known.limit.clone())
                    .unwrap_or_else(|| Arc::new(RateLimiter::new(per_second)))
            });
            let route = Arc::new(CompiledRoute { config: route.clone(), pool: pool(&route.pool), limit });
            match route.config.host.as_deref().map(canonical_name) {
                None => table.anywhere.push(route),
                Some(host) => match host.strip_prefix('*') {
                    Some(domain) => domains.entry(domain.to_owned()).or_default().push(route),
                    None => table.hosts.entry(host).or_default().push(route),
                },
            }
        }
        table.domains = domains.into_iter().collect();
        table.domains.sort_by_key(|(domain, _)| std::cmp::Reverse(domain.len()));
        let lists = table.hosts.values_mut().chain(table.domains.iter_mut().map(|(_, routes)| routes));
        for routes in lists.chain([&mut table.anywhere]) {
            routes.sort_by_key(|route| std::cmp::Reverse(route.config.path.len()));
        }
        table
    }

    fn routes(&self) -> impl Iterator<Item = &Arc<CompiledRoute>> {
        let domains = self.domains.iter().flat_map(|(_, routes)| routes);
        self.hosts.values().flatten().chain(domains).chain(&self.anywhere)
    }

    /// The most specific route for a request: by host, then by path.
    pub(crate) fn find_route(&self, host: &str, target: &str) -> Option<&Arc<CompiledRoute>> {
        // `OPTIONS *` goes to the route for the root.
        let path = if target == "*" { "/" } else { target.split(['?', '#']).next().unwrap_or_default() };
        let of = |routes: &'_ Vec<Arc<CompiledRoute>>| {
            routes.iter().position(|route| is_path_under(path, &route.config.path))
        };
        if !(self.hosts.is_empty() && self.domains.is_empty()) {
            let name = canonical_name(strip_port(host));
            let domains = self.domains.iter().filter(|(domain, _)| name.ends_with(domain));
            let lists = self.hosts.get(&name).into_iter().chain(domains.map(|(_, routes)| routes));
            for routes in lists {
                if let Some(found) = of(routes) {
                    return routes.get(found);
                }
            }
        }
        of(&self.anywhere).and_then(|found| self.anywhere.get(found))
    }
}

/// Host names are equal whatever their letter case, and with or without a trailing dot.
fn canonical_name(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_lowercase()
}

/// Whether `path` equals `above` or lies below it.
fn is_path_under(path: &str, above: &str) -> bool {
    path.strip_prefix(above)
        .is_some_and(|rest| rest.is_empty() || above.ends_with('/') || rest.starts_with('/'))
}

/// The addresses and weights of usable instances, and the symptoms of critical ones.
fn registry_backends(
    programs: Vec<InstanceWithHealth>,
    tag: Option<&String>,
) -> (BTreeMap<String, u16>, Vec<BackendFailureKind>) {
    let selected = programs.into_iter().filter(|program| {
        let registration = &program.instance.registration;
        tag.is_none_or(|tag| registration.tags.contains(tag)) && registration.port != 0
    });
    let (critical, usable): (Vec<_>, Vec<_>) =
        selected.partition(|program| program.health == HealthStatus::Critical);
    let symptoms = critical.iter().map(|program| {
        let failed = program.checks.values().find(|checked| checked.finding.status == HealthStatus::Critical);
        failed.map_or(BackendFailureKind::Other, |failed| {
            BackendFailureKind::from_check(&failed.check, &failed.finding)
        })
    });
    let placed = usable.into_iter().map(|program| {
        let registration = program.instance.registration;
        (registration.endpoint(), parse_weight(registration.meta.get("weight")))
    });
    (placed.collect(), symptoms.collect())
}

impl BackendPool {
    /// Whether the pool has exactly these backends and weights.
    fn has_members(&self, members: &[WeightedBackend]) -> bool {
        let of = |member: &WeightedBackend| (Arc::as_ptr(&member.backend), member.weight);
        self.members.iter().map(of).eq(members.iter().map(of))
    }

    /// Selects a backend for this hash key, excluding those in `tried`.
    ///
    /// # Errors
    /// Why no backend is available.
    pub(crate) fn choose_backend(&self, key: u64, tried: &[usize]) -> Result<(usize, InflightGuard), String> {
        let most = self.config.connections_max;
        let is_free = |member: usize| {
            let WeightedBackend { backend, weight } = &self.members[member];
            let has_room = most == 0 || backend.in_flight() < most;
            *weight > 0
                && has_room
                && backend.is_healthy()
                && !backend.is_ejected()
                && !tried.contains(&member)
        };
        let chosen = self.chooser.choose_backend_index(&self.members, key, is_free);
        let member = chosen.ok_or_else(|| self.unavailable_reason())?;
        Ok((member, self.members[member].backend.begin_request()))
    }

    /// Explains to a client why no backend takes its request.
    fn unavailable_reason(&self) -> String {
        let (name, most, count) =
            (&self.name, self.config.connections_max, self.members.len() + self.critical.len());
        if count == 0 {
            return format!("pool {name} has no programs");
        }
        let backends = || self.members.iter().map(|member| &*member.backend);
        let unwell = backends().filter(|backend| !backend.is_healthy()).count() + self.critical.len();
        let busy = backends().filter(|backend| most != 0 && backend.in_flight() >= most).count();
        let resting = || backends().filter(|backend| backend.is_ejected());
        let mut why = format!(
            "pool {name} has no available backend of {count}: {unwell} are unhealthy, {} are ejected after failures, {busy} are at \
             their limit",
            resting().count()
        );
        let checks = summarize_failures(
            backends().filter_map(Backend::last_check_failure).chain(self.critical.iter().copied()),
        );
        let failures = summarize_failures(resting().filter_map(Backend::last_failure));
        for (label, summary) in [("health checks", checks), ("last requests", failures)] {
            if !summary.is_empty() {
                why.extend(["; ", label, ": ", &summary]);
            }
        }
        why
    }

    /// Records a backend's response. 502, 503 and 504 count as failures.
    pub(crate) fn record_response(&self, member: usize, status: u16) {
        match status {
            502..=504 => self.record_failure(member, BackendFailureKind::Status(status)),
            _ => self.members[member].backend.record_success(),
        }
    }

    /// Counts a backend's failure. At most half of a pool is ejected.
    pub(crate) fn record_failure(&self, member: usize, symptom: BackendFailureKind) {
        let others = || {
            let resting = self.members.iter().filter(|member| member.backend.is_ejected()).count();
            2 * (resting + 1) <= self.members.len()
        };
        self.members[member].backend.record_failure(symptom, others);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(json: &str) -> RoutingTable {
        RoutingTable::new(
            1,
            &ConfigDocument::parse_and_validate(json.as_bytes()).unwrap(),
            &RoutingTable::default(),
            |_| Vec::new(),
        )
    }

    #[test]
    fn the_most_particular_route_counts() {
        let pools: String = ["a", "b", "c", "d", "e"]
            .map(|name| format!(r#""{name}": {{"backends": {{"{name}:1": 1}}}}"#))
            .join(",");
        let table = table(&format!(
            r#"{{"routes": [
                {{"pool": "a"}}, {{"pool": "b", "path": "/api"}}, {{"pool": "c", "host": "Shop.test"}},
                {{"pool": "d", "host": "*.test"}}, {{"pool": "e", "host": "*.eu.test.", "path": "/x/"}}
            ], "pools": {{{pools}}}}}"#
        ));
        let pool =
            |host: &str, target: &str| table.find_route(host, target).map(|route| route.pool.name.as_str());
        for (host, target, wanted) in [
            ("", "/", "a"),
            ("other", "/api?x=/y", "b"),
            ("other", "/api/x", "b"),
            ("other", "/apis", "a"),
            ("shop.TEST:80", "/api", "c"),
            ("www.test", "/", "d"),
            ("www.eu.test", "/x/y", "e"),
            ("www.eu.test", "/x", "d"),
            ("test", "/", "a"),
            ("shop.test.", "/", "c"),
            ("shop.test.:80", "*", "c"),
            ("www.eu.test.", "/x/y", "e"),
            ("other", "/api#x", "b"),
        ] {
            assert_eq!(pool(host, target), Some(wanted), "{host}{target}");
        }
        assert!(RoutingTable::default().find_route("a", "/").is_none());
    }

    /// A pool explains why no backend is available, and ejects at most half of them.
    #[tokio::test(start_paused = true)]
    async fn unavailable_pool_is_explained() {
        let json =
            r#"{"pools": {"web": {"backends": {"a:1": 1, "b:1": 1, "c:1": 0}, "connections_max": 1}}}"#;
        let table = table(json);
        let pool = &table.pools["web"];
        let (one, _work) = pool.choose_backend(0, &[]).unwrap();
        let (other, work) = pool.choose_backend(0, &[one]).unwrap();
        let why = pool.choose_backend(0, &[]).unwrap_err();
        assert!(why.contains("of 3") && why.contains("2 are at their limit"), "{why}");
        drop(work);
        assert_eq!(pool.choose_backend(0, &[]).ok().map(|(chosen, _)| chosen), Some(other));
        (0..20).for_each(|_| pool.record_failure(one, BackendFailureKind::Status(503)));
        (0..20).for_each(|_| pool.record_failure(other, BackendFailureKind::Refused));
        let rest: Vec<bool> = pool.members.iter().map(|member| member.backend.is_ejected()).collect();
        assert_eq!(rest.iter().filter(|rests| **rests).count(), 1);
        let why = pool.choose_backend(0, &[other]).unwrap_err();
        assert!(why.ends_with("; last requests: 1 answered 503 Service Unavailable"), "{why}");
        // Backend state survives a configuration change.
        let config = ConfigDocument::parse_and_validate(json.as_bytes()).unwrap();
        let next = RoutingTable::new(2, &config, &table, |_| Vec::new());
        let same = next.pools["web"].members.iter().map(|member| member.backend.is_ejected());
        assert_eq!(same.collect::<Vec<_>>(), rest);
    }
}
