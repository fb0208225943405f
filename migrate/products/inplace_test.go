package products

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"headgate/migrate/convert"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/report"
)

// TestInPlace converts the manifests in testdata/in-place as `headgate migrate --in-place` does, and checks the output. In that mode,
// headgate serves the old gateway's objects unchanged wherever it can.
//
// A line "..." separates the test cases of a file. Special YAML comments hold a case's options and expectations:
//
//	#@ NAME=ADDRESS    sets the address of a class, or of a Gateway if the name has a slash
//	#= SUBJECT: TEXT   the output for SUBJECT must contain TEXT
//	#! SUBJECT: TEXT   the output for SUBJECT must not contain TEXT
func TestInPlace(t *testing.T) {
	files, _ := filepath.Glob("testdata/in-place/*.yaml")
	if len(files) == 0 {
		t.Fatal("there is no input")
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for input := range strings.SplitSeq(string(text), "\n...\n") {
			got := convertInPlace(t, input)
			title, _, _ := strings.Cut(input, "\n")
			for line := range strings.Lines(input) {
				mark, expectation, _ := strings.Cut(strings.TrimSpace(line), " ")
				subject, fragment, _ := strings.Cut(expectation, ": ")
				found := strings.Contains(got[subject], fragment)
				if mark == "#=" && !found {
					t.Errorf("%s, %q: %s must contain %q:\n%s", file, title, subject, fragment, got[subject])
				}
				if mark == "#!" && found {
					t.Errorf("%s, %q: %s must not contain %q:\n%s", file, title, subject, fragment, got[subject])
				}
			}
		}
	}
}

// Allocations stand in for time, because they do not depend on the machine.
func TestTheCostOfServingIngressesInPlaceGrowsLinearly(t *testing.T) {
	allocatedFor := func(size, hosts int) uint64 {
		var input strings.Builder
		for i := range size {
			fmt.Fprintf(&input, "---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: app%d}, spec: {ingressClassName: kong, "+
				"rules: [{host: app%d.test, http: {paths: [{path: /p%[1]d, pathType: Prefix, "+
				"backend: {service: {name: a, port: {number: 80}}}}]}}]}}\n", i, i%hosts)
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		got := convertInPlace(t, input.String())
		runtime.ReadMemStats(&after)
		if classes := got["ingressClasses"]; !strings.Contains(classes, "kong") || strings.Contains(classes, "except") {
			t.Fatalf("not all Ingresses are served in place: %v", got)
		}
		return after.TotalAlloc - before.TotalAlloc
	}
	for _, hosts := range []int{1, 200} {
		if small, large := allocatedFor(50, hosts), allocatedFor(200, hosts); large > 5*small {
			t.Errorf("on up to %d hosts, 50 Ingresses take %d KiB, and 200 take %d KiB", hosts, small>>10, large>>10)
		}
	}
}

// convertInPlace runs the migration, and returns its output as text, keyed by subject:
//   - "objects", "findings" and "plan": the generated manifests, the general findings and the migration plan.
//   - A top-level key of the generated headgate.yaml: its value as JSON.
//   - "KIND NAME" of an input object: its verdict and findings.
func convertInPlace(t *testing.T, manifests string) map[string]string {
	inPlace := &framework.InPlace{ClassAddresses: map[string][]netip.Addr{}, GatewayAddresses: map[string][]netip.Addr{}}
	for line := range strings.Lines(manifests) {
		if pair, found := strings.CutPrefix(strings.TrimSpace(line), "#@ "); found {
			name, address, _ := strings.Cut(pair, "=")
			addresses := inPlace.ClassAddresses
			if strings.Contains(name, "/") {
				addresses = inPlace.GatewayAddresses
			}
			addresses[name] = []netip.Addr{netip.MustParseAddr(address)}
		}
	}
	files := &gitops.Files{Namespace: "shop"}
	files.Add("in.yaml", []byte(manifests))
	input := framework.NewInput(All())
	restoreVariables := files.Read(input)
	result, err := convert.Run(t.Context(), input, convert.Options{
		Products: All(), Restore: restoreVariables, Now: time.Now(), InPlace: inPlace,
		Set: []string{"vip.interface=eth0", "vip.addresses=192.0.2.20,192.0.2.21"},
	})
	if err != nil {
		t.Fatalf("%.80q: %v", manifests, err)
	}
	outputs := map[string]string{"objects": string(result.Objects), "findings": fmt.Sprint(result.Findings), "plan": fmt.Sprint(result.Plan)}
	var generatedConfig framework.Map
	if err := yaml.Unmarshal(result.Config, &generatedConfig); err != nil {
		t.Fatal(err)
	}
	for key, value := range generatedConfig {
		outputs[key] = report.CompactJSON(value)
	}
	for _, route := range result.Routes {
		outputs[route.Kind+" "+route.Name] = fmt.Sprint("is ", route.Verdict, route.Findings)
	}
	return outputs
}
