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
	// Read the cases of all products, and run their backends on 127.0.0.1.
	for _, cases := range groupBySettings(readCases(t, "*", "127.0.0.1")) {
		t.Run(cases[0].namespace, func(t *testing.T) {
			serveCases(t, cases)
			for _, c := range cases {
				for _, r := range c.requests {
					if mismatches := r.sendAndCompare(t, c.gatewayAddressFor(t, r), r.want); mismatches != "" {
						t.Errorf("%s: %s:%s", c.file, r.line, mismatches)
					}
					// A request's line can also name a finding that the converter's report must contain.
					if !c.hasFinding(r.wantFinding) {
						t.Errorf("%s: %s: the report has only %v", c.file, r.line, c.findings)
					}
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
	// services are the Services that the converted routes reference, each with an echo server as its backend.
	services []echoService
	// findings are the remarks in the converter's report, such as "this setting is left out".
	findings []report.Finding
	// gateways maps each Gateway's name to its address. The key "" maps to the first Gateway's address.
	gateways map[string]string
}

// readCases reads and converts the cases in testdata/FOLDER, where folder is a product such as "traefik", or "*" for all products. It
// starts the cases' backends on podIP.
func readCases(t *testing.T, folder, podIP string) (all []*conversionCase) {
	files, err := filepath.Glob("testdata/" + folder + "/*.txtar")
	product.Must(t, err)
	for i, file := range files {
		name := strings.TrimSuffix(strings.TrimPrefix(file, "testdata/"), ".txtar")
		c := &conversionCase{file: file, namespace: strings.ReplaceAll(name, "/", "-"), gateways: map[string]string{}}
		sections := map[string]string{} // the sections of the file, by name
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
		// Collect the general findings of the report, and the findings about each route.
		c.findings = result.Findings
		for _, route := range result.Routes {
			c.findings = append(c.findings, route.Findings...)
		}
		// The routes of later.yaml are served as they are, so add them to the converter's output.
		for _, later := range splitManifests(t, file, []byte(sections["later.yaml"])) {
			result.Objects = append(result.Objects, yamlDocument(t, c.parseObject(t, later).Copy())...)
		}
		c.services = startServices(t, c, splitManifests(t, file, result.Objects), podIP)
		// Each case has its own loopback addresses. For example, the Gateways of case 7 get 127.1.7.1, 127.1.7.2 and so on.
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
	// Read loads the files into input. It returns a function that puts unresolved variables, such as ${DOMAIN}, back into the output.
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

// parseObject decodes an object. Its namespace defaults to that of the case.
func (c *conversionCase) parseObject(t *testing.T, o manifests.Raw) *framework.Object {
	var fields framework.Map
	product.Must(t, yaml.Unmarshal(o.JSON, &fields))
	return framework.NewObject(o.Origin, fields, c.namespace)
}

var (
	// gatewayClassPattern matches the whole YAML document of a GatewayClass.
	gatewayClassPattern = regexp.MustCompile(`---\napiVersion: .*\nkind: GatewayClass\n(?:[^-].*\n)+`)
	// gatewayStartPattern matches a Gateway up to its line "spec:", and captures its name.
	gatewayStartPattern = regexp.MustCompile(`\nkind: Gateway\nmetadata:\n  name: (.*)\n(?:  .*\n)*spec:\n`)
	// poolAnnotationPattern matches the line of the annotation that requests an address from a pool.
	poolAnnotationPattern = regexp.MustCompile(`.*` + framework.PoolAnnotation + `.*\n`)
)

// buildManifests fills c.objects with everything that headgate needs to serve the case: the converter's output, the supporting objects
// of the input, and the Services.
func (c *conversionCase) buildManifests(t *testing.T, result *convert.Report, addressPrefix string) {
	// Remove the GatewayClass, because serveCases adds one for all cases.
	text := gatewayClassPattern.ReplaceAllString(string(result.Objects), "")
	// Give each Gateway a fixed address instead of one from a pool, by inserting a line such as "addresses: [{value: 127.1.7.1}]".
	text = poolAnnotationPattern.ReplaceAllString(text, "")
	c.objects = gatewayStartPattern.ReplaceAllStringFunc(text, func(start string) string {
		address := fmt.Sprint(addressPrefix, len(c.gateways)+1)
		name := gatewayStartPattern.FindStringSubmatch(start)[1]
		c.gateways[name] = address
		if len(c.gateways) == 1 { // this is the first Gateway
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
		requestedEdits := result.Services[s.key()] // what the converter asks the user to add to the Service, such as annotations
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

// groupBySettings returns groups of cases that can share one gateway, because they generate the same headgate.yaml.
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

// serveCases starts one headgate for cases with the same settings.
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
	// Take the generated headgate.yaml, and adapt its sections "listeners" and "upstreams" to the test. Both start as empty maps, so that
	// they exist even if the generated file lacks them.
	settings := map[string]any{"listeners": framework.Map{}, "upstreams": framework.Map{}}
	product.Must(t, yaml.Unmarshal([]byte(cases[0].settings), &settings))
	listeners, upstreams := settings["listeners"].(framework.Map), settings["upstreams"].(framework.Map)
	listeners["http"] = httpListeners
	listeners["https"] = httpsListeners
	// Let headgate connect to the backends. They listen on loopback, except in tests with a real API server. That server rejects loopback
	// endpoints, so those tests use the constant podAddress.
	upstreams["allowLoopback"] = true
	upstreams["allow"] = []string{podAddress + "/32"}
	g := product.NewGateway(t, strings.TrimPrefix(yamlDocument(t, settings), "---\n"))
	g.Write("all.yaml", objects...)
	g.Start()
	g.Settle(t)
	return g
}

// gatewayAddressFor returns the address of the Gateway that the request's option "gateway" names, or else of the first Gateway.
func (c *conversionCase) gatewayAddressFor(t *testing.T, r request) string {
	address := c.gateways[r.options["gateway"]]
	if address == "" {
		t.Fatalf("%s: %s: the Gateways are %v", c.file, r.line, c.gateways)
	}
	return address
}
