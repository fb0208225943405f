// Package replay checks that headgate behaves like ingress-nginx. It replays recorded requests and compares the responses (see
// testdata/README.md), and checks that both products choose the same pods. testdata/on-purpose.tsv lists the intended differences.
//
// The recording uses fixed addresses and ports, so the tests need a network namespace and cannot run in parallel.
package replay

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

func TestRecordedAnswers(t *testing.T) {
	env := newEnvironment(t)
	allowancesByCase := readAllowances(t)
	casesBySuite := map[string][]recordedCase{}
	isRecorded := map[string]bool{}
	for _, c := range readRecording(t) {
		casesBySuite[c.Suite] = append(casesBySuite[c.Suite], c)
		isRecorded[c.Suite+"/"+c.Name] = true
	}
	for name := range allowancesByCase {
		if !isRecorded[name] {
			t.Errorf("on-purpose.tsv names %s, which is not a recorded case", name)
		}
	}
	for suite, cases := range casesBySuite {
		t.Run(suite, func(t *testing.T) {
			env.startGateway(t, cases)
			for _, c := range cases {
				t.Run(c.Name, func(t *testing.T) { env.replay(t, c, allowancesByCase[suite+"/"+c.Name]) })
			}
		})
	}
}

func (env *environment) replay(t *testing.T, c recordedCase, allowed allowances) {
	for i, recorded := range c.Exchanges {
		exchangeNumber := i + 1
		got := env.send(t, recorded.Request).flatten()
		var unexpectedDifferences strings.Builder
		for _, name := range recorded.differences(got) {
			if !allowed.allow(exchangeNumber, name, got) {
				fmt.Fprintf(&unexpectedDifferences, "\n%d:%s is %s, and %s in ingress-nginx",
					exchangeNumber, name, got.quote(name), recorded.Answer.quote(name))
			}
		}
		if unexpectedDifferences.Len() > 0 {
			t.Errorf("%.300s%s", fmt.Sprintf("%+v", recorded.Request), &unexpectedDifferences)
		}
	}
	if unneeded := allowed.unneeded(); len(unneeded) > 0 {
		t.Errorf("no longer needed, remove from on-purpose.tsv: %s", strings.Join(unneeded, " "))
	}
}

const ingressClass = `{"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "nginx"}, "spec": ` +
	`{"controller": "k8s.io/ingress-nginx"}}`

func gatewayConfig(compat string) string {
	return fmt.Sprintf(`takeOverIngressNginx: true
compat: {ingressNginx: {%s}}
listeners: {http: ["%[2]s:80"], https: ["%[2]s:443"]}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1}
upstreams: {allow: [10.244.0.0/16]}
reach: {mode: pod, routes: false}
dns: {servers: [%[3]s]}
`, compat, gatewayAddress, dnsAddress)
}

func (env *environment) startGateway(t *testing.T, cases []recordedCase) {
	// All cases have the same flags and ConfigMap as the first.
	keyForFlag := map[string]string{"default-ssl-certificate": "defaultCertificate", "default-backend-service": "errorBackend"}
	config := gatewayConfig("configMap: ingress-nginx/controller")
	for flag, value := range cases[0].Flags {
		config += keyForFlag[flag] + ": " + value + "\n"
	}
	data, err := json.Marshal(cases[0].ConfigMap)
	product.Must(t, err)
	documents := []string{
		ingressClass,
		fmt.Sprintf(`{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "controller", "namespace": "ingress-nginx"}, "data": %s}`,
			data),
	}
	g := product.NewGateway(t, config)
	g.Write("objects.yaml", append(documents, env.manifests(t, cases)...)...)
	g.Start()
	g.Settle(t)
}

// manifests returns the objects of the cases without duplicates. It also records which Service each pod IP belongs to, for the mocks.
func (env *environment) manifests(t *testing.T, cases []recordedCase) (documents []string) {
	servicesByPodIP, seen := map[string]string{}, map[string]bool{}
	for _, c := range cases {
		for _, text := range c.Objects {
			var o struct {
				Kind     string
				Metadata struct {
					Namespace, Name string
					Labels          map[string]string
				}
				Endpoints []struct{ Addresses []string }
			}
			product.Must(t, json.Unmarshal(text, &o))
			key := o.Kind + "/" + o.Metadata.Namespace + "/" + o.Metadata.Name
			if seen[key] {
				continue
			}
			seen[key] = true
			documents = append(documents, env.insertCertificates(string(text)))
			for _, e := range o.Endpoints {
				servicesByPodIP[e.Addresses[0]] = o.Metadata.Labels["kubernetes.io/service-name"]
			}
		}
	}
	// In the recording, all Services with several pods share the IPs 10.244.0.11 to 10.244.0.15. The gateway may choose any of these pods, so
	// they all get the same placeholder name.
	for lastOctet := 11; lastOctet <= 15; lastOctet++ {
		servicesByPodIP[fmt.Sprint("10.244.0.", lastOctet)] = "<pod>"
	}
	env.mu.Lock()
	defer env.mu.Unlock()
	env.services = servicesByPodIP
	return documents
}

var filePlaceholder = regexp.MustCompile(`\{"file": ?"(\w+)\.(crt|key)"\}`)

func (env *environment) insertCertificates(object string) string {
	return filePlaceholder.ReplaceAllStringFunc(object, func(reference string) string {
		match := filePlaceholder.FindStringSubmatch(reference)
		name, extension := match[1], match[2]
		content := testcert.CertificatePEM(env.certificates[name])
		if extension == "key" {
			content = testcert.KeyPEM(env.certificates[name])
		}
		return `"` + base64.StdEncoding.EncodeToString(content) + `"`
	})
}
