// Package nginxmetrics exports headgate's metrics a second time with the names and labels of ingress-nginx, so that existing
// dashboards and alerts keep working. The daemon translates them during a scrape, which adds no work for the proxy.
package nginxmetrics

import (
	"bytes"
	"hash/crc32"
	"strconv"
	"strings"

	"headgate/api/admin"
	"headgate/api/proxymetrics"
	"headgate/gateway/model"
)

const prefix = "nginx_ingress_controller_"

// Family is a metric of ingress-nginx.
type Family struct {
	Name, Kind, Help string
	// headgateName is the per-route metric of headgate that provides the values, without the prefix headgate_proxy_.
	// It is empty for a metric that is not about routes.
	headgateName string
}

// Families lists the exported metrics.
func Families() []Family {
	return append(routeFamilies(), controllerFamilies()...)
}

// routeFamilies lists the metrics that have series for each route.
//
// Each histogram is exported as three separate counters: _bucket, _sum and _count. The reason is that dashboards for ingress-nginx need the
// label "status" on request_duration_seconds_count. A real histogram would need that label on its buckets too, but the proxy keeps no
// buckets for each status. As a separate counter, _count can take its values from requests_total, which has the label.
func routeFamilies() []Family {
	renamed := func(ingressNginxName, headgateName, help string) Family {
		return Family{Name: prefix + ingressNginxName, Kind: "counter", Help: help, headgateName: headgateName}
	}
	return []Family{
		renamed("requests", "requests_total",
			"Answered requests, by host, namespace, ingress, service, method and status."),
		renamed("request_duration_seconds_bucket", "request_duration_seconds_bucket",
			"Requests by their duration, without the labels method and status."),
		renamed("request_duration_seconds_sum", "request_duration_seconds_sum",
			"Total duration of all requests, without the labels method and status."),
		renamed("request_duration_seconds_count", "requests_total",
			"Answered requests, with the labels method and status."),
		renamed("response_duration_seconds_bucket", "upstream_duration_seconds_bucket",
			"Responses from endpoints by their duration, without the labels method and status."),
		renamed("response_duration_seconds_sum", "upstream_duration_seconds_sum",
			"Total duration of all responses from endpoints, without the labels method and status."),
		renamed("response_duration_seconds_count", "upstream_duration_seconds_count",
			"Responses from endpoints, without the labels method and status."),
		renamed("request_size_sum", "received_bytes_total",
			"Bytes received in requests, including headers."),
		// The proxy has no histograms of sizes. Their _count is the number of requests, which the histogram of durations provides.
		renamed("request_size_count", "request_duration_seconds_count",
			"Answered requests, without the labels method and status. Tunnels (101) are not counted."),
		renamed("response_size_sum", "sent_bytes_total",
			"Bytes of responses, with their headers."),
		renamed("response_size_count", "request_duration_seconds_count",
			"Answered requests, without the labels method and status. Tunnels (101) are not counted."),
	}
}

func controllerFamilies() []Family {
	gauge := func(name, help string) Family { return Family{Name: prefix + name, Kind: "gauge", Help: help} }
	counter := func(name, help string) Family { return Family{Name: prefix + name, Kind: "counter", Help: help} }
	return []Family{
		gauge("nginx_process_connections", "Connections of clients, by state."),
		gauge("nginx_process_num_procs", "Processes of nginx."),
		gauge("nginx_process_resident_memory_bytes", "Resident memory of all processes of nginx."),
		counter("nginx_process_cpu_seconds_total", "CPU time of all processes of nginx."),
		counter("success", "Reloads of nginx; a reload with two reasons counts twice."),
		gauge("config_hash", "A hash that identifies the version of nginx.conf in use."),
		gauge("config_last_reload_successful", "0 if the last reload of nginx failed."),
		gauge("config_last_reload_successful_timestamp_seconds",
			"Unix time of the last reload, or of the daemon's start; left out if that reload failed."),
		gauge("ssl_expire_time_seconds", "When the certificate of a host expires, in Unix time, by host, namespace and secret_name."),
	}
}

// Controller has the values of the labels controller_namespace, controller_class and controller_pod.
type Controller struct{ Namespace, Class, Pod string }

// proxy holds the proxy's own metrics, and is empty if the proxy did not respond to this scrape.
func (c Controller) Translate(w *proxymetrics.Writer, proxy proxymetrics.Report, status admin.Status, served *model.Model) {
	controllerLabels := proxymetrics.Label("controller_class", c.Class) +
		commaLabel("controller_namespace", c.Namespace) + commaLabel("controller_pod", c.Pod)
	routes := relabel(proxy.Routes, controllerLabels, canariesOf(served))
	samples := samplesByFamily{}
	samples.addConnections(proxy.Text)
	samples.addReloads(status)
	samples.addProcesses(status.Proxy)
	samples.addCertificateExpiry(served)
	for _, family := range Families() {
		w.Family(family.Name, family.Kind, family.Help)
		for _, sample := range samples[family.Name] {
			w.Sample(family.Name, sample.value, controllerLabels, sample.labels)
		}
		if family.headgateName != "" {
			for _, route := range routes {
				route.Write(w, family.headgateName, family.Name, route.labels)
			}
		}
	}
}

func commaLabel(name, value string) string { return proxymetrics.Label(","+name, value) }

type labeledRoute struct {
	*proxymetrics.Route
	labels proxymetrics.RouteLabels
}

// The labels kind and port stay, although ingress-nginx lacks them. Without them, the routes to ports 80 and 8080 of a Service would
// share one counter. Deleting one route would lower that counter, and Prometheus would take the drop for a reset.
func relabel(routes []*proxymetrics.Route, controllerLabels string, canaries canaries) []labeledRoute {
	relabeled := make([]labeledRoute, 0, len(routes))
	for _, route := range routes {
		_, name, hasIngress := strings.Cut(route.Ingress, "/")
		if !hasIngress {
			continue // These requests matched no route. ingress-nginx does not report them either.
		}
		// As in ingress-nginx, its requests count under the name of the main Ingress, with an additional label "canary".
		canary, isCanary := canaries[canaryRoute{route.Host, route.Ingress, route.Service}]
		if isCanary {
			name = canary.mainIngress
		}
		// The labels of a sample must be in alphabetical order, in which canary and controller_* come before host.
		labels := route.Labels(name)
		labels.BeforeMethod = canary.labels + controllerLabels + "," + labels.BeforeMethod
		relabeled = append(relabeled, labeledRoute{route.WithoutLongBuckets(), labels}) // the bounds of ingress-nginx end at 10 s
	}
	return relabeled
}

type samplesByFamily map[string][]sample

type sample struct {
	labels string // the labels that follow the controller_* labels
	value  float64
}

func (samples samplesByFamily) add(name string, value float64, labels ...string) {
	samples[prefix+name] = append(samples[prefix+name], sample{strings.Join(labels, ""), value})
}

// addConnections translates the proxy's lines of the form `headgate_proxy_connections{state="active"} 2`.
func (samples samplesByFamily) addConnections(proxyText []byte) {
	for line := range bytes.Lines(proxyText) {
		if rest, found := bytes.CutPrefix(line, []byte(proxymetrics.Prefix+`connections{state="`)); found {
			state, number, _ := strings.Cut(string(rest), `"}`)
			if value, err := strconv.ParseFloat(strings.TrimSpace(number), 64); err == nil {
				samples.add("nginx_process_connections", value, commaLabel("state", state))
			}
		}
	}
}

func (samples samplesByFamily) addReloads(s admin.Status) {
	var count uint64
	for _, n := range s.Reloads {
		count += n
	}
	samples.add("success", float64(count)) // "success" is ingress-nginx's name for the number of reloads.
	nginxConfID := s.Proxy.Generation
	samples.add("config_hash", float64(crc32.ChecksumIEEE([]byte(nginxConfID))))
	last := s.LastReload
	if last == nil { // Without any reload, report the daemon's start as a successful one.
		last = &admin.Reload{Time: s.Started}
	}
	if last.Error != "" {
		samples.add("config_last_reload_successful", 0)
		return
	}
	samples.add("config_last_reload_successful", 1)
	samples.add("config_last_reload_successful_timestamp_seconds", float64(last.Time.Unix()))
}

func (samples samplesByFamily) addCertificateExpiry(m *model.Model) {
	byID := make(map[model.CertificateID]*model.Certificate, len(m.Certificates))
	for _, c := range m.Certificates {
		byID[c.ID] = c
	}
	type hostCertificate struct {
		host model.HostName
		id   model.CertificateID
	}
	seen := map[hostCertificate]bool{} // a hostname can appear on several listeners
	for _, h := range m.Hosts {
		c := byID[h.Certificate]
		key := hostCertificate{h.Name, h.Certificate}
		if c == nil || c.NotAfter.IsZero() || seen[key] {
			continue
		}
		seen[key] = true
		namespace, name, _ := strings.Cut(string(c.ID), "/")
		samples.add("ssl_expire_time_seconds", float64(c.NotAfter.Unix()), commaLabel("host", string(h.Name)), commaLabel("namespace", namespace),
			commaLabel("secret_name", name))
	}
}
