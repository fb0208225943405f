package ingressnginx

import (
	"maps"
	"slices"
	"strings"
)

// controllerFlag describes how the migration treats a command-line flag of ingress-nginx. The report never shows a flag's value,
// because the value may be a licence key or a URL with a password.
type controllerFlag struct {
	isBool bool
	// note explains to the user what happens to a flag that is not converted. It is empty for converted flags.
	note  string
	level Level
}

// knownFlags returns every flag of ingress-nginx v1.15 and of its logging library. In the lists below, a trailing "?" marks a boolean
// flag.
func knownFlags() map[string]controllerFlag {
	flags := map[string]controllerFlag{}
	add := func(level Level, names, note string) {
		for name := range strings.FieldsSeq(names) {
			name, isBool := strings.CutSuffix(name, "?")
			flags[name] = controllerFlag{isBool: isBool, note: note, level: level}
		}
	}
	// These flags need no note, because they are reflected in headgate.yaml, in the report on each Ingress or in the migration plan.
	add(Alike, `configmap tcp-services-configmap udp-services-configmap ingress-class controller-class ingress-class-by-name?
		watch-ingress-without-class? watch-namespace watch-namespace-selector annotations-prefix default-ssl-certificate default-backend-service
		publish-service publish-status-address update-status? http-port https-port`, "")

	add(Different,
		"enable-ssl-chain-completion?", "headgate does not download intermediate certificates; put the whole chain into tls.crt of each Secret")
	add(Different, "disable-catch-all?", "headgate serves every Ingress with spec.defaultBackend; forbid those with an admission policy")
	add(Different, "disable-svc-external-name?",
		"headgate follows Services of type ExternalName; forbid those with an admission policy, or list networks in upstreams.deny")
	add(Different, "enable-topology-aware-routing?", "headgate balances over the endpoints of all zones")
	add(Different, "maxmind-license-key maxmind-mirror maxmind-edition-ids maxmind-retries-count maxmind-retries-timeout",
		"headgate has no GeoIP databases; headers, logs and snippets get no country or city")

	add(Alike, "enable-ssl-passthrough? ssl-passthrough-proxy-port", "TLS passthrough is always available")
	add(Alike, "apiserver-host certificate-authority kubeconfig", "the edge hosts have a kubeconfig of their own")
	add(Alike, "election-id election-ttl disable-leader-election?",
		"the edge hosts use the Lease in status.leaseName to elect the host that writes the status")
	add(Alike, "update-status-on-shutdown?", "headgate does not clear the status when it stops, unless publish.clearOnStop is set")
	add(Alike, "report-node-internal-ip-address?", "headgate writes publish.addresses into the status, never the addresses of nodes")
	add(Alike, "validating-webhook validating-webhook-certificate validating-webhook-key disable-full-test?",
		"the webhook of ingress-nginx stops with its controller; see 'headgate webhook --help' to register headgate's webhook")
	add(Alike, "enable-annotation-validation? deep-inspect?",
		"headgate always parses annotations and paths, and never pastes them into nginx.conf")
	add(Alike, "enable-metrics?", "Prometheus must scrape the edge hosts instead; see the keys under metrics")
	add(Alike, `metrics-per-host? metrics-per-undefined-host? report-status-classes? exclude-socket-metrics monitor-max-batch-size
		time-buckets length-buckets size-buckets bucket-factor max-buckets`, "the labels and buckets of headgate's metrics are fixed")
	add(Alike, "healthz-port healthz-host health-check-path health-check-timeout",
		"headgate has no health check port; a load balancer in front of it must check the HTTP or HTTPS port")
	add(Alike, "shutdown-grace-period post-shutdown-grace-period", "run 'headgate drain' before you stop an edge host")
	add(Alike, "sync-period sync-rate-limit status-update-interval dynamic-configuration-retries",
		"headgate applies each change at once, and retries until it is served")
	add(Alike, "disable-sync-events?", "headgate writes Events only for problems")
	add(Alike, "status-port stream-port default-server-port internal-logger-address profiling? profiler-port profiler-address version?",
		"only the ingress-nginx process needs this flag, so it is left out")
	add(Alike, `v vmodule logtostderr? alsologtostderr? stderrthreshold log_dir log_file log_file_max_size log_backtrace_at
		add_dir_header? skip_headers? skip_log_headers? one_output?`, "configure headgate's logging with log.level and log.format")
	return flags
}

func (m *migration) reviewFlags() {
	known := knownFlags()
	var notesInOrder []controllerFlag
	flagNamesByNote := map[controllerFlag][]string{}
	for _, name := range slices.Sorted(maps.Keys(m.controller.flags)) {
		definition, isKnown := known[name]
		isSwitchedOff := definition.isBool && !m.controller.flagEnabled(name)
		switch {
		case !isKnown:
			definition = controllerFlag{
				note: "ingress-nginx v1.15 has no such flag, and it is not carried over; check what it does in your build", level: Different,
			}
		case definition.note == "":
			continue
		case definition.level != Alike && isSwitchedOff: // For example, --disable-catch-all=false causes no difference.
			continue
		}
		// definition is a copy that serves as the map key. Clear isBool, so that boolean and other flags with the same note are grouped.
		definition.isBool = false
		if flagNamesByNote[definition] == nil {
			notesInOrder = append(notesInOrder, definition)
		}
		flagNamesByNote[definition] = append(flagNamesByNote[definition], "--"+name)
	}
	for _, definition := range notesInOrder {
		m.addFinding(definition.level, strings.Join(flagNamesByNote[definition], ", "), definition.note)
	}
}
