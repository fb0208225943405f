package migration

import (
	"bytes"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"
	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/migrate/convert"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/products"
	"headgate/migrate/report"
	"headgate/sync/source/manifests"
	"headgate/test/kit/product"
)

// TestConvertedObjectsAnswerAsDocumented converts the configurations of other gateways, serves the results with headgate, and checks
// the responses. Each case is a file testdata/PRODUCT/NAME.txtar, uses the namespace PRODUCT-NAME, and has these sections:
//
//	in.yaml       The other gateway's objects. $JWKS is replaced by the public keys of the test's JWTs.
//	later.yaml    Routes that are added after the migration. They are served, but not converted.
//	requests      One request with its expected response per line. request_test.go describes the syntax. An example is:
//	              GET http://shop.test/api/users => 200 backend=api path=/users
//	certificates  Lines "[NAMESPACE/]NAME [HOST]...". Each creates a Secret with a certificate whose common name is NAME.
//	              Without hosts, it creates a CA instead, as ca.crt of a Secret and of a ConfigMap.
//	              The CA named "backends" issues the backends' certificates.
//
// The test starts an echo server for each referenced Service, and another on 127.0.0.1:9001. Cases that generate the same
// headgate.yaml share one gateway, so each case with different settings adds the time to start one.
func TestConvertedObjectsAnswerAsDocumented(t *testing.T) {
	startEcho(t, "127.0.0.1:9001", snapshot.Key{Name: "fixed"})
	for _, cases := range groupBySettings(readCases(t, "*", "127.0.0.1")) {
		t.Run(cases[0].namespace, func(t *testing.T) {
			serveCases(t, cases)
			for _, c := range cases {
				for _, r := range c.requests {
					if mismatches := r.sendAndCompare(t, c.gatewayAddressFor(t, r), r.want); mismatches != "" {
						t.Errorf("%s: %s:%s", c.file, r.line, mismatches)
					}
					if !c.hasFinding(r.wantFinding) {
						t.Errorf("%s: %s: the report has only %v", c.file, r.line, c.findings)
					}
				}
				if c.checkOwnPaths(t) == 0 {
					t.Errorf("%s: no request for a rule's own path has reached a rule", c.file)
				}
			}
		})
	}
}

// conversionCase is a txtar file together with the result of its conversion.
type conversionCase struct {
	file, namespace string
	requests        []request
	input           []manifests.Raw
	// objects and settings are the manifests and the headgate.yaml that headgate serves.
	objects, settings string
	services          []echoService
	findings          []report.Finding
	// gateways maps each Gateway's name to its address. The key "" maps to the first Gateway's address.
	gateways map[string]string
}

func readCases(t *testing.T, folder, podIP string) (all []*conversionCase) {
	files, err := filepath.Glob("testdata/" + folder + "/*.txtar")
	product.Must(t, err)
	for i, file := range files {
		name := strings.TrimSuffix(strings.TrimPrefix(file, "testdata/"), ".txtar")
		c := &conversionCase{file: file, namespace: strings.ReplaceAll(name, "/", "-"), gateways: map[string]string{}}
		sections := map[string]string{}
		for _, f := range txtar.Parse([]byte(product.Read(t, file))).Files {
			sections[f.Name] = string(f.Data)
		}
		input := []byte(strings.ReplaceAll(sections["in.yaml"], "$JWKS", keySet(t)) + certificateManifests(t, sections["certificates"]))
		result := convertManifests(t, c.namespace, input)
		// The conversion must be idempotent: a second run that also reads the output of the first must give the same objects.
		again := convertManifests(t, c.namespace, input, result.Objects, result.Secrets)
		if !bytes.Equal(result.Objects, again.Objects) || !bytes.Equal(result.Secrets, again.Secrets) {
			t.Errorf("%s: a second run beside the first one's output gives other objects", file)
		}
		c.input = splitManifests(t, file, input)
		c.requests = readRequests(sections["requests"])
		c.settings = settingsOf(t, result)
		c.findings = result.Findings
		for _, route := range result.Routes {
			c.findings = append(c.findings, route.Findings...)
		}
		for _, later := range splitManifests(t, file, []byte(sections["later.yaml"])) {
			result.Objects = append(result.Objects, yamlDocument(t, c.parseObject(t, later).Copy())...)
		}
		c.services = startServices(t, c, splitManifests(t, file, result.Objects), podIP)
		// Each case has its own loopback addresses.
		c.buildManifests(t, result, fmt.Sprintf("127.1.%d.", i))
		all = append(all, c)
	}
	return all
}

// convertManifests runs the converter on the given files. The value "s3cret" of the test Secrets must not leak into other objects.
func convertManifests(t *testing.T, namespace string, texts ...[]byte) *convert.Report {
	t.Helper()
	files, input := &gitops.Files{Namespace: namespace}, framework.NewInput(products.All())
	for i, text := range texts {
		files.Add(fmt.Sprint(i, ".yaml"), text)
	}
	restoreVariables := files.Read(input)
	result, err := convert.Run(t.Context(), input, convert.Options{
		Products: products.All(), Gateway: snapshot.Key{Namespace: namespace}, Restore: restoreVariables, Now: time.Now(), WithSecrets: true,
	})
	product.Must(t, err)
	if bytes.Contains(result.Objects, []byte("s3cret")) {
		t.Errorf("the objects of %s show the value of a Secret", namespace)
	}
	return result
}

func splitManifests(t *testing.T, file string, text []byte) []manifests.Raw {
	objects, fault := manifests.Split(file, text)
	if fault != nil {
		t.Fatalf("%s: %s", fault.Origin, fault.Message)
	}
	return objects
}

func (c *conversionCase) parseObject(t *testing.T, o manifests.Raw) *framework.Object {
	var fields framework.Map
	product.Must(t, yaml.Unmarshal(o.JSON, &fields))
	return framework.NewObject(o.Origin, fields, c.namespace)
}

var (
	gatewayClassPattern   = regexp.MustCompile(`---\napiVersion: .*\nkind: GatewayClass\n(?:[^-].*\n)+`)
	gatewayStartPattern   = regexp.MustCompile(`\nkind: Gateway\nmetadata:\n  name: (.*)\n(?:  .*\n)*spec:\n`)
	poolAnnotationPattern = regexp.MustCompile(`.*` + framework.PoolAnnotation + `.*\n`)
)

func (c *conversionCase) buildManifests(t *testing.T, result *convert.Report, addressPrefix string) {
	// Remove the GatewayClass, because serveCases adds one for all cases.
	text := gatewayClassPattern.ReplaceAllString(string(result.Objects), "")
	text = poolAnnotationPattern.ReplaceAllString(text, "")
	c.objects = gatewayStartPattern.ReplaceAllStringFunc(text, func(start string) string {
		address := fmt.Sprint(addressPrefix, len(c.gateways)+1)
		name := gatewayStartPattern.FindStringSubmatch(start)[1]
		c.gateways[name] = address
		if len(c.gateways) == 1 {
			c.gateways[""] = address
		}
		return start + "  addresses: [{value: " + address + "}]\n"
	})
	c.objects += string(result.Secrets)
	kindsServedUnchanged := []string{"Secret", "ConfigMap", "ReferenceGrant", "BackendTLSPolicy", "Namespace"}
	for _, o := range c.input {
		if slices.Contains(kindsServedUnchanged, o.Kind) {
			c.objects += yamlDocument(t, c.parseObject(t, o).Copy())
		}
	}
	for _, s := range c.services {
		requestedEdits := result.Services[s.key()]
		c.objects += s.manifests(t, requestedEdits)
	}
}

func yamlDocument(t *testing.T, object any) string {
	text, err := yaml.Marshal(object)
	product.Must(t, err)
	return "---\n" + string(text)
}

// settingsOf returns the generated headgate.yaml without the keys that need a cluster.
func settingsOf(t *testing.T, result *convert.Report) string {
	var keys framework.Map
	product.Must(t, yaml.Unmarshal(result.Config, &keys))
	delete(keys, "kubeconfig")
	delete(keys, "status")
	return yamlDocument(t, keys)
}

// hasFinding reports whether the conversion has a finding that matches "LEVEL: PART OF THE MESSAGE". An empty text always matches.
func (c *conversionCase) hasFinding(text string) bool {
	level, words, _ := strings.Cut(text, ": ")
	return text == "" || slices.ContainsFunc(c.findings, func(f report.Finding) bool {
		return string(f.Level) == level && strings.Contains(f.Message, words)
	})
}

// maxCasesPerGateway keeps nginx.conf small. Each case adds listeners and profiles, and the file repeats all profiles for each listener.
// With 40 cases, it has 16 MB, and on a busy machine nginx cannot load it before headgate gives up.
const maxCasesPerGateway = 8

func groupBySettings(cases []*conversionCase) (groups [][]*conversionCase) {
	groupIndexBySettings := map[string]int{}
	for _, c := range cases {
		i, known := groupIndexBySettings[c.settings]
		if !known || len(groups[i]) == maxCasesPerGateway {
			i = len(groups)
			groupIndexBySettings[c.settings] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], c)
	}
	return groups
}

func serveCases(t *testing.T, cases []*conversionCase) *product.Gateway {
	objects := []string{
		"{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate}, spec: {controllerName: headgate.io/ingress}}",
	}
	var httpListeners, httpsListeners []string
	for _, c := range cases {
		objects = append(objects, c.objects)
		for name, address := range c.gateways {
			if name != "" { // the key "" only repeats the first Gateway's address
				httpListeners = append(httpListeners, address+":80")
				httpsListeners = append(httpsListeners, address+":443")
			}
		}
	}
	// Both sections start as empty maps, so that they exist even if the generated file lacks them.
	settings := map[string]any{"listeners": framework.Map{}, "upstreams": framework.Map{}}
	product.Must(t, yaml.Unmarshal([]byte(cases[0].settings), &settings))
	listeners, upstreams := settings["listeners"].(framework.Map), settings["upstreams"].(framework.Map)
	listeners["http"] = httpListeners
	listeners["https"] = httpsListeners
	upstreams["allowLoopback"] = true
	upstreams["allow"] = []string{podAddress + "/32"}
	g := product.NewGateway(t, strings.TrimPrefix(yamlDocument(t, settings), "---\n"))
	g.Write("all.yaml", objects...)
	g.Start()
	g.Settle(t)
	return g
}

func (c *conversionCase) gatewayAddressFor(t *testing.T, r request) string {
	address := c.gateways[r.options["gateway"]]
	if address == "" {
		t.Fatalf("%s: %s: the Gateways are %v", c.file, r.line, c.gateways)
	}
	return address
}
