# Rules for Prometheus: name this file under rule_files. They expect the label job="headgate", which headgate scrape-config sets.
groups:
  - name: headgate-namespaces
    rules:
      - record: namespace:headgate_requests:rate5m
        expr: sum by (site, namespace) (rate(headgate_proxy_requests_total{namespace!=""}[5m]))
      - record: namespace:headgate_availability:ratio_rate5m
        # The share of responses with a status below 500. An idle namespace has no value.
        expr: >-
          (sum by (site, namespace) (rate(headgate_proxy_requests_total{status!~"5.."}[5m])) or 0 * namespace:headgate_requests:rate5m)
          / (namespace:headgate_requests:rate5m > 0)
      - record: namespace:headgate_request_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (site, namespace, le) (rate(headgate_proxy_request_duration_seconds_bucket{namespace!=""}[5m]))) >= 0
  - name: headgate
    rules:
      - alert: HeadgateHostNotScraped
        expr: up{job="headgate"} == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} or its daemon is down, or refuses Prometheus. Run headgate status and journalctl -u headgate."}
      - alert: HeadgateUnitDown
        expr: headgate_unit_up{unit=~"vip|stream"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The {{ $labels.unit }} process does not answer. Run systemctl status headgate-{{ $labels.unit }}."}
      - alert: HeadgateVIPWithoutOwner
        expr: headgate_vip_owned == 0
        labels: {severity: critical}
        annotations: {summary: "This host knows no owner of {{ $labels.vip }}. Run headgate vip status."}
      - alert: HeadgateVIPNotOnOneHost
        # With ECMP, all healthy hosts have the VIP. A host that is not scraped may be the owner.
        # The optional label site tells groups apart: see headgate scrape-config --site.
        expr: >-
          (sum by (site, vip) (headgate_vip_active) > 1 unless on (site, vip) headgate_vip_ecmp == 1)
          or (sum by (site, vip) (headgate_vip_active) == 0 unless on (site) up{job="headgate"} == 0)
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} hosts own {{ $labels.vip }}. Run headgate vip status on each host."}
      - alert: HeadgateVIPConflict
        expr: headgate_host_conditions{code="VIPConflict"} > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A machine outside the group has claimed a VIP, and may get its clients. Run headgate status."}
      - alert: HeadgateVIPHookFailing
        expr: headgate_vip_hook_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "vip.hook fails, so the provider may not route {{ $labels.vip }} to its owner. Run headgate vip status."}
      - alert: HeadgateProxyNotReady
        # A host without VIPs does not watch its proxy.
        expr: headgate_vip_proxy_ready == 0 and on (instance) headgate_vip_active
        labels: {severity: critical}
        annotations: {summary: "The proxy cannot serve. Run systemctl status headgate-proxy."}
      - alert: HeadgateProxyNotReporting
        expr: headgate_proxy_up == 0
        labels: {severity: critical}
        annotations: {summary: "The proxy does not report its metrics. Run headgate status."}
      - alert: HeadgateStateIncomplete
        expr: headgate_reconcile_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "The proxy has not received a complete state. Run headgate status."}
      - alert: HeadgateMostNodesLost
        expr: headgate_reach_frozen == 1
        labels: {severity: critical}
        annotations: {summary: "This host has lost more than half of the nodes. Run headgate reach."}
      - alert: HeadgateHostNotCurrent
        expr: headgate_host_grade{grade!="current"} == 1
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "This host is {{ $labels.grade }}, and gives way to healthier hosts. Run headgate status."}
      - alert: HeadgateServicePortFailed
        expr: headgate_service_states{state="failed"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "This host cannot serve a TCP or UDP port. Run headgate services."}
      - alert: HeadgateManyErrors
        # The fixed responses without a route are those of /.headgate/health, which may be all that a drained host serves.
        expr: >-
          sum by (instance) (
            rate(headgate_proxy_requests_total{status=~"5.."}[5m]) or -rate(headgate_proxy_failures_total{host="",reason="fixed-response"}[5m])
          ) / sum by (instance) (rate(headgate_proxy_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "More than 5 % of the requests fail. Run headgate top."}
      - alert: HeadgateManyRetries
        expr: headgate_host_conditions{code="ManyRetries"} > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} retries the requests of many Services, and may lose packets. If another host is healthy, run headgate drain and compare."}
      - alert: HeadgateWorkerHung
        expr: headgate_host_conditions{code="WorkerHung"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "An nginx worker hangs, and so do its connections. Run headgate status."}
      - alert: HeadgateWorkersCrash
        expr: increase(headgate_nginx_worker_crashes_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "nginx workers have crashed or were killed. Run headgate status."}
      - alert: HeadgateProxyUpdateFailed
        expr: headgate_nginx_update_pending{reason="failed"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "An update of nginx has failed, and a restart or reboot would start the bad nginx. Run headgate status."}
      - alert: HeadgateProxyUpdatePending
        expr: sum without (reason) (headgate_nginx_update_pending{reason!="failed"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "nginx or a library was updated, but the old code still serves. Run headgate status."}
      - alert: HeadgateMostBackendsLost
        expr: headgate_host_conditions{code=~"MostRoutesLost|MostEndpointsLost|NoEndpoints"} > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Most routes or endpoints are gone ({{ $labels.code }}). Run headgate status."}
      - alert: HeadgateRoutesFailing
        expr: max by (site, namespace, kind, ingress) (headgate_route_failing)
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Requests for {{ $labels.kind }} {{ $labels.ingress }} keep failing. Run headgate status, or kubectl describe on that object."}
      - alert: HeadgatePodsNotReady
        expr: max by (site) (headgate_host_conditions{code="PodsNotReady"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} Services have pods, but no ready one. Run headgate status."}
      - alert: HeadgatePluginTaskFailing
        expr: headgate_host_conditions{code="PluginTaskFailing"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The periodic task of a plugin keeps failing. Run headgate status."}
      - alert: HeadgatePermissionMissing
        expr: headgate_host_conditions{code="PermissionMissing"} > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The roles in the cluster lack a permission that this host uses. Run headgate bootstrap with your usual flags."}
      - alert: HeadgateBuildsSlow
        expr: headgate_host_conditions{code="BuildSlow"} > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Computing the routes repeatedly takes over 10 seconds, so changes arrive late. Run headgate status."}
      - alert: HeadgateResourceExhausted
        expr: headgate_resource_exhausted == 1
        labels: {severity: critical}
        annotations: {summary: "The host is out of {{ $labels.resource }} and rejects traffic. Run headgate status to see the largest user."}
      - alert: HeadgateConnectionsDropped
        expr: increase(headgate_proxy_connections_dropped_total[5m]) > 0
        labels: {severity: critical}
        annotations: {summary: "A full worker has dropped new connections. Run headgate status."}
      - alert: HeadgateStoreOverflows
        expr: increase(headgate_proxy_store_overflows_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "Namespace {{ $labels.namespace }} has used up its share of the store for {{ $labels.kind }}. Run headgate top."}
      - alert: HeadgateLogLinesDropped
        expr: increase(headgate_proxy_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "The {{ $labels.log }} log loses lines because its disk is full or its reader is stalled. Run headgate status and systemctl status systemd-journald."}
      - alert: HeadgateConfigurationRefused
        expr: headgate_config_refused == 1 or headgate_config_refused_includes > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A file in /etc/headgate was refused, so its last good version is in use. Run headgate status."}
      - alert: HeadgateDirectivesMissing
        expr: headgate_config_missing_includes > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Custom nginx directives are not in force, and routes may return 503. Run headgate status."}
      - alert: HeadgateDegraded
        expr: headgate_reconcile_degraded == 1 or headgate_vip_degraded == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Run headgate status and headgate vip status."}
      - alert: HeadgateSourceUnreadable
        expr: headgate_source_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The source cannot be read, so the served state becomes outdated. Run headgate check."}
      - alert: HeadgateCredentialExpiring
        expr: headgate_source_credential_expiring == 1
        labels: {severity: warning}
        annotations: {summary: "The {{ $labels.kind }} in the kubeconfig expires soon. Run headgate doctor for the command that renews it, with --hosts for a per-host token."}
      - alert: HeadgateClusterHasProblems
        # A cluster that gets no traffic may be half built or already shut down.
        expr: headgate_cluster_problems > 0 and headgate_cluster_in_use == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The endpoints of cluster {{ $labels.cluster }} may be outdated. Run headgate clusters."}
      - alert: HeadgateClusterLacksServices
        expr: headgate_cluster_missing_services > 0 and headgate_cluster_in_use == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Cluster {{ $labels.cluster }} cannot serve {{ $value }} Services. Run headgate clusters."}
      - alert: HeadgateClusterCredentialExpiring
        # HeadgateCredentialExpiring covers the home.
        expr: headgate_cluster_credential_expiring == 1 and headgate_cluster_home == 0
        labels: {severity: warning}
        annotations: {summary: "The kubeconfig of cluster {{ $labels.cluster }} expires soon. Run headgate doctor for the command that renews it, with --hosts for a per-host token."}
      - alert: HeadgateDeletionHeld
        expr: headgate_lossguard_held > 0
        labels: {severity: warning}
        annotations: {summary: "The source suddenly lists far fewer {{ $labels.what }}; the old ones are still served. Run headgate status."}
      - alert: HeadgatePodsNotReached
        expr: headgate_reach_nodes{way="none"} > 0 or headgate_reach_routes{state="missing"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The pods of a node are not reached. Run headgate reach."}
      - alert: HeadgateOutOfAddresses
        expr: headgate_service_states{state="pending"} > 0 or headgate_service_pool_addresses{state="free"} == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A load balancer waits for an address, or the next one will. Run headgate services."}
      - alert: HeadgateObjectsWithProblems
        expr: headgate_build_problems > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Objects have the problem {{ $labels.reason }}. Run headgate status."}
      - alert: HeadgateCertificateExpiresSoon
        # Fires in the last sixth of a certificate's lifetime, and at most 30 days before it expires: 15 days for a certificate of 90 days,
        # 4 hours for one of a day.
        expr: >-
          headgate_build_certificate_expiry_timestamp_seconds - time() < clamp_max(headgate_build_certificate_lifetime_seconds / 6, 30 * 86400)
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.certificate }} is near the end of its lifetime and has not been renewed. Run headgate certificates."}
      - alert: HeadgateTLSDependencyExpiresSoon
        expr: headgate_build_tls_dependency_warning_timestamp_seconds < time()
        labels: {severity: warning}
        annotations: {summary: "The {{ $labels.kind }} in {{ $labels.object }} expires soon, or has expired. Run headgate status."}
      - alert: HeadgateCertificateOrderFails
        expr: headgate_acme_certificates{state="failing"} > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} certificates cannot be ordered or renewed. Run headgate certificates."}
      - alert: HeadgateManyReloads
        expr: increase(headgate_nginx_reloads_total[1h]) > 10
        labels: {severity: warning}
        annotations: {summary: "nginx reloads often for {{ $labels.reason }}, and old workers stay each time. Run headgate dashboard and open Changes."}
      - alert: HeadgateUpstreamUnhealthy
        expr: headgate_health_all_down > 0 or headgate_proxy_upstream_panic == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Most endpoints of an upstream are unhealthy, so all are used. Run headgate backends."}
      - alert: HeadgateRetryBudgetUsedUp
        expr: increase(headgate_proxy_retries_denied_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.upstream }} is overloaded. Run headgate backends."}
      - alert: HeadgateMemberNotHeard
        expr: headgate_vip_peer_alive == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The member {{ $labels.peer }} is not heard. Run headgate vip status."}
      - alert: HeadgateHostsDiffer
        # Long enough for an upgrade of one host after the other.
        expr: headgate_group_differing_hosts > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Other hosts differ from this one in their {{ $labels.part }}. Run headgate status."}
      - alert: HeadgateCountsNotShared
        expr: headgate_group_hosts_behind > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Limits and sessions are not shared with {{ $value }} hosts of the group. Run headgate status."}
      - alert: HeadgateFlowTableFull
        expr: increase(headgate_vip_unrecorded_packets_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "A port with direct server return has too many flows, so a change of nodes may cut connections. Run headgate services."}
      - alert: HeadgateBGPSessionDown
        expr: headgate_bgp_session_up == 0 or headgate_bgp_bfd_up == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "BGP or BFD with {{ $labels.peer }} is down. Run headgate bgp status."}
      - alert: HeadgateSpansDropped
        expr: increase(headgate_tracing_dropped_total[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "Spans are dropped at the stage {{ $labels.stage }}. Run headgate top."}
      # The rules below are generated from component/resources/kinds.go.
      - alert: HeadgateLowOnConnections
        expr: 100 * headgate_resource_used{resource="connections"} / headgate_resource_limit >= 65
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on connections ({{ $labels.name }}). Run headgate status, then repair or scale out the Service that uses the most connections, or raise proxy.workerConnections."}
      - alert: HeadgateLowOnFileDescriptors
        expr: 100 * headgate_resource_used{resource="file-descriptors"} / headgate_resource_limit >= 80
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on file-descriptors ({{ $labels.name }}). Run headgate status, then raise LimitNOFILE= of the systemd unit, or the sysctl fs.file-max for the system."}
      - alert: HeadgateLowOnConntrack
        expr: 100 * headgate_resource_used{resource="conntrack"} / headgate_resource_limit >= 75
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on conntrack ({{ $labels.name }}). Run headgate status, then raise the sysctl net.netfilter.nf_conntrack_max; headgate services shows the connections of each TCP and UDP service."}
      - alert: HeadgateLowOnSourcePorts
        expr: 100 * headgate_resource_used{resource="source-ports"} / headgate_resource_limit >= 75
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on source-ports ({{ $labels.name }}). Run headgate status, then add pods to the Service, or widen the sysctl net.ipv4.ip_local_port_range."}
      - alert: HeadgateLowOnMemory
        expr: 100 * headgate_resource_used{resource="memory"} / headgate_resource_limit >= 50
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on memory ({{ $labels.name }}). Run headgate status, then avoid further reloads until the long connections of the old workers have ended, or add memory."}
      - alert: HeadgateLowOnDisk
        expr: 100 * headgate_resource_used{resource="disk"} / headgate_resource_limit >= 85
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on disk ({{ $labels.name }}). Run headgate status, then free some space: rotate the logs for accessLog, or lower proxy.bodySpace and proxy.cacheSpace for stateDir."}
      - alert: HeadgateLowOnBodySpace
        expr: 100 * headgate_resource_used{resource="body-space"} / headgate_resource_limit >= 40
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on body-space ({{ $labels.name }}). Run headgate status, then raise proxy.bodySpace, or turn off buffering for the hostname or namespace that uses the most space."}
      - alert: HeadgateLowOnSharedMemory
        expr: 100 * headgate_resource_used{resource="shared-dict"} / headgate_resource_limit >= 85
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on shared-dict ({{ $labels.name }}). Run headgate status, then see docs/operations/sizing.md for the data that this shared memory zone holds."}
      - alert: HeadgateLowOnStore
        expr: 100 * headgate_resource_used{resource="store"} / headgate_resource_limit >= 80
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The host is low on store ({{ $labels.name }}). Run headgate status, then look for a flood of clients in that namespace, or use fewer limits and shorter lifetimes there."}
