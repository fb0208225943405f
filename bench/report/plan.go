package main

// benchmark is one command that `make bench-report` runs. The page templates refer to its results by name.
type benchmark struct {
	name string
	// command is a shell command line, which may begin with environment variables.
	command string
}

// plan lists the benchmarks by decreasing importance, because the time limit may cut off the end of the list.
//
// The whole run should take about 50 minutes on two cores, so most benchmarks use fewer repetitions than their own make targets.
// templates/measurements.tmpl mentions these numbers, so update it when you change them.
func plan() []benchmark {
	// bench-cpu starts two proxy setups three times, and compares them in pairs of runs. "-latency 0" skips its latency measurement.
	// -only lists the comparisons to run. A name that ends in "?" is skipped if it cannot run here, for example without Caddy.
	const cpu = "bin/bench-cpu -pairs 1 -latency 0 "
	// bench-vip measures failovers, and the empty -router leaves out BGP. -repeats says how many times each event, such as a lost link, is
	// measured for headgate. -rivals says the same for keepalived.
	const vip = "bin/bench-vip -router= "
	return []benchmark{
		// The proxies of the web site are close to each other, and one start can be off by more than their difference.
		{"site", cpu + "-starts 6 -seconds 2 " +
			"-only 'site_haproxy,site_haproxy3,site_nginx,site_traefik?,site_caddy?,site_mixed,site_protected'"},
		// HAProxy 3 brings the faster OpenSSL of Debian 13. In this row, headgate has it too.
		{"site_debian13", cpu + `-starts 6 -seconds 2 -only site_haproxy3 -nginx "$(scripts/debian-nginx.sh trixie)"`},
		{"vip", vip + "-keepalived=false -repeats 3 -events 'planned_stop|link_down|silent_cut|proxy_dead|proxy_hung'"},
		{"keepalived", vip + "-repeats 0 -rivals 1 -events 'planned_stop|link_down|proxy_dead'"},
		{"owner", vip + "-fault-repeats 3 -fault-labs 2 -events '^faults/.*/(power_loss|owner_paused_2500ms)$'"},
		{"busy", vip + "-keep-flows 20s -events '^busy/.*/owner_(paused_2500ms|isolated)'"},
		{"storm", "bin/bench-cpu -scenario failover-storm -pairs 2"},
		{"tail", "bin/bench-cpu -scenario tail-latency -pairs 5"},
		{"scrape", "bin/bench-cpu -scenario scrape -pairs 15"},
		{"balancing", "bin/bench-balancing"},
		{"crawlers", "bin/bench-crawlers"},
		{"memory", "bin/bench-idle -memory"},
		{"propagation", "bin/bench-propagation -events 100"},
		{"rollout", "bin/bench-rollout -requests 50000"},
		{"scale_memory", "bin/bench-scale -ingresses 10000 -memory"},
		{"scale", "bin/bench-scale -ingresses 10000"},
		{"scale_small", "bin/bench-scale -ingresses 200"},
		{"idle", "QUICK=1 bin/bench-idle"},
		{"clusters", "QUICK=1 bin/bench-clusters"},
		{"requests", cpu + "-only control,metrics_1,workers_32,static_1,static_1000,static_10000,upstreams_250,http2,tls_handshake," +
			"answer_16k_haproxy,answer_128k_haproxy,answer_16k_nginx,answer_128k_nginx,haproxy_1,instructions_1"},
		{"four_pods", cpu + "-only instructions_4"},
		{"filters", cpu + "-only cors_nginx,headers_nginx,prefix_nginx,limit_rps_nginx,canary_nginx,basic_auth_nginx,auth_cached_nginx," +
			"auth_url_nginx,mirror_nginx"},
		{"policies", cpu + "-only policy_jwt,policy_api_key,policy_session,policy_cache_hit,policy_plugin,policy_plugin_loop"},
		{"l4", "QUICK=1 bin/bench-l4"},
		{"restart", "QUICK=1 bin/bench-restart -repeats 1"},
		{"overload", "QUICK=1 bin/bench-overload -protocol http1"},
		{"websockets", "bin/bench-websockets -sockets 2000"},
		{"regex", "QUICK=1 bin/bench-regex"},
	}
}
