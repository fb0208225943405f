// Package scrapeconfig generates the configuration with which Prometheus scrapes one edge host. The result is a ScrapeConfig for the
// Prometheus Operator, or an entry for prometheus.yml.
package scrapeconfig

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"sigs.k8s.io/yaml"

	"headgate/component/remotemetrics"
	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
)

// Options are the flags of the command.
type Options struct {
	// Address is the IP address or DNS name at which Prometheus reaches the host. It defaults to the host's listen address.
	Address string
	// Authority holds the CA certificates to trust. If it is nil, Prometheus trusts the last certificate of the host's chain.
	Authority []byte
	// Credentials names the Secret with the token or client certificate. For prometheus.yml, it is the name of their files without the
	// extension.
	Credentials       string
	ClientCertificate bool
	Namespace         string
	Labels            map[string]string
	// Site is the value of the target label "site", or "" for no such label.
	Site string
	// KeepNamespace turns off the rewriting of the label "namespace" in the ingress-nginx compatible metrics.
	KeepNamespace bool
}

// Scrape holds the validated settings for scraping one host.
type Scrape struct {
	options          Options
	host             string
	outputName       string
	address          string // host:port
	serverName       string // the TLS name to verify; "" if the certificate is valid for the address
	trusted          []byte // the certificates that Prometheus trusts, as PEM
	pinned           bool   // trusted is the host's own certificate, although a CA has issued it
	relabelNamespace bool
}

type object = map[string]any

var (
	dnsName          = lazyregexp.New(`^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$`)
	invalidNameChars = lazyregexp.New(`[^a-z0-9]+`)
)

// New validates the options against the host's metrics endpoint. An error names the flag to change.
func New(target remotemetrics.Target, options Options) (*Scrape, error) {
	if options.ClientCertificate && !target.ClientCertificates {
		return nil, errors.New("--client-certificate: this host accepts no client certificates: " +
			"set metrics.remote.clientCAFile, and run 'headgate reload'")
	}
	exportsIngressNginxMetrics := target.IngressNginx
	name := invalidNameChars.ReplaceAllString("headgate-"+strings.ToLower(target.Host), "-")
	s := &Scrape{
		options:          options,
		host:             target.Host,
		outputName:       strings.TrimSuffix(name, "-"),
		relabelNamespace: exportsIngressNginxMetrics && !options.KeepNamespace,
	}
	scrapeHost := options.Address
	if scrapeHost == "" {
		scrapeHost = target.Listen.Addr().String()
	}
	ip, err := netip.ParseAddr(scrapeHost)
	isIP := err == nil
	switch {
	case isIP && ip.IsUnspecified():
		return nil, fmt.Errorf("this host listens on %s: give --address with an address of this host that Prometheus can reach (not a VIP)",
			target.Listen)
	case isIP:
		s.address = netip.AddrPortFrom(ip, target.Listen.Port()).String()
	case dnsName.MatchString(scrapeHost):
		s.address = fmt.Sprintf("%s:%d", scrapeHost, target.Listen.Port())
	default:
		return nil, fmt.Errorf("--address %q: write an IP address or a DNS name in lower case, without a port", scrapeHost)
	}
	return s, s.configureTLS(target.Chain, scrapeHost)
}

func (s *Scrape) configureTLS(der [][]byte, scrapeHost string) error {
	chain, err := x509.ParseCertificates(bytes.Join(der, nil))
	if err != nil || len(chain) == 0 {
		return errors.Join(errors.New("the certificate of the host cannot be read: check metrics.remote.certificateFile"), err)
	}
	leaf := chain[0]
	if leaf.VerifyHostname(scrapeHost) != nil {
		if len(leaf.DNSNames) == 0 {
			return fmt.Errorf("the certificate of the host is valid neither for %s nor for any DNS name: give another --address, or replace it",
				scrapeHost)
		}
		s.serverName = strings.Replace(leaf.DNSNames[0], "*", "headgate", 1) // "*.example.com" is valid for "headgate.example.com"
	}
	if s.options.Authority == nil {
		s.trusted = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: chain[len(chain)-1].Raw})
		isSelfSigned := bytes.Equal(leaf.RawIssuer, leaf.RawSubject)
		s.pinned = len(chain) == 1 && !isSelfSigned
		return nil
	}
	blocks, err := textfile.Blocks(s.options.Authority)
	if err != nil {
		return fmt.Errorf("--ca-file: %w", err)
	}
	// Only certificates are copied: the file may hold a key, too.
	for _, block := range blocks {
		if block.Type == "CERTIFICATE" {
			s.trusted = append(s.trusted, pem.EncodeToMemory(block)...)
		}
	}
	if s.trusted == nil {
		return errors.New("--ca-file has no certificate: give a PEM file with the CA's certificate")
	}
	return nil
}

// Pinned reports whether Prometheus would trust only the host's current certificate, although a CA issued it. Scrapes would then fail
// after a renewal.
func (s *Scrape) Pinned() bool { return s.pinned }

// Certificate returns PEM. It never fails, and returns an error only to have the same signature as OperatorManifests and PrometheusJob.
func (s *Scrape) Certificate() ([]byte, error) { return s.trusted, nil }

func (s *Scrape) OperatorManifests() ([]byte, error) {
	secretKeyRef := func(key string) object { return object{"name": s.options.Credentials, "key": key} }
	tls := object{"ca": object{"configMap": object{"name": s.outputName, "key": "ca.crt"}}}
	spec := object{"scheme": "HTTPS", "staticConfigs": s.targets(), "tlsConfig": tls}
	if s.serverName != "" {
		tls["serverName"] = s.serverName
	}
	if s.options.ClientCertificate {
		tls["cert"] = object{"secret": secretKeyRef("tls.crt")}
		tls["keySecret"] = secretKeyRef("tls.key")
	} else {
		spec["authorization"] = object{"credentials": secretKeyRef("token")}
	}
	if s.relabelNamespace {
		spec["metricRelabelings"] = relabelings("sourceLabels", "targetLabel")
	}
	metadata := object{"name": s.outputName, "namespace": s.options.Namespace}
	if len(s.options.Labels) > 0 {
		metadata["labels"] = s.options.Labels
	}
	configMap, err := yaml.Marshal(object{
		"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": object{"ca.crt": string(s.trusted)},
	})
	if err != nil {
		return nil, err
	}
	scrapeConfig, err := yaml.Marshal(object{
		"apiVersion": "monitoring.coreos.com/v1alpha1", "kind": "ScrapeConfig", "metadata": metadata, "spec": spec,
	})
	return fmt.Appendf(nil, "---\n%s---\n%s", configMap, scrapeConfig), err
}

// PrometheusJob returns an entry for scrape_configs. The files that it refers to must be in the same folder as prometheus.yml.
func (s *Scrape) PrometheusJob() ([]byte, error) {
	tls := object{"ca_file": s.outputName + ".crt"}
	job := object{"job_name": s.outputName, "scheme": "https", "static_configs": s.targets(), "tls_config": tls}
	if s.serverName != "" {
		tls["server_name"] = s.serverName
	}
	if s.options.ClientCertificate {
		tls["cert_file"] = s.options.Credentials + ".crt"
		tls["key_file"] = s.options.Credentials + ".key"
	} else {
		job["authorization"] = object{"credentials_file": s.options.Credentials + ".token"}
	}
	if s.relabelNamespace {
		job["metric_relabel_configs"] = relabelings("source_labels", "target_label")
	}
	return yaml.Marshal([]object{job})
}

// All hosts get the label job="headgate", because the alert rules select on it.
func (s *Scrape) targets() []object {
	labels := object{"job": "headgate", "instance": s.host}
	if s.options.Site != "" {
		labels["site"] = s.options.Site
	}
	return []object{{"targets": []string{s.address}, "labels": labels}}
}

// relabelings returns rules that label the nginx_ingress_controller_* metrics as ingress-nginx's ServiceMonitor does, and as its dashboard
// expects. "namespace" becomes the controller's namespace, and "exported_namespace" the Ingress's namespace. The arguments are the two YAML
// keys that the Operator and prometheus.yml spell differently.
func relabelings(sourceLabelsKey, targetLabelKey string) []object {
	const ingressNginxMetric = "nginx_ingress_controller_.+;(.+)"
	return []object{
		{sourceLabelsKey: []string{"__name__", "namespace"}, "regex": ingressNginxMetric, targetLabelKey: "exported_namespace"},
		{sourceLabelsKey: []string{"__name__", "controller_namespace"}, "regex": ingressNginxMetric, targetLabelKey: "namespace"},
	}
}
