package products

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// TestWrittenObjects converts the manifests of other gateway products in testdata/objects to objects for headgate. It checks details of the
// output that HTTP requests cannot reveal.
//
// A line "..." separates the test cases of a file. A comment "#= SUBJECT: TEXT" requires that the output for SUBJECT contains TEXT.
func TestWrittenObjects(t *testing.T) {
	files, _ := filepath.Glob("testdata/objects/*.yaml")
	if len(files) == 0 {
		t.Fatal("there is no input")
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for input := range strings.SplitSeq(string(text), "\n...\n") {
			got := convertToText(t, input)
			for line := range strings.Lines(input) {
				expectation, isExpectation := strings.CutPrefix(strings.TrimSpace(line), "#= ")
				if !isExpectation {
					continue
				}
				subject, want, _ := strings.Cut(expectation, ": ")
				if !strings.Contains(got[subject], want) {
					t.Errorf("%s, %.60q: %s lacks %s:\n%s", file, input, subject, want, got[subject])
				}
			}
		}
	}
}

// convertToText runs the conversion, and returns its output as text, keyed by subject:
//   - "KIND NAMESPACE/NAME": the JSON of a generated object, or the verdict and findings of an input object.
//   - A key of headgate.yaml: the values that the conversion sets.
//   - "plan" and "findings": the steps of the migration plan, and the general findings.
func convertToText(t *testing.T, manifests string) map[string]string {
	in := framework.NewInput(All())
	for text := range strings.SplitSeq(manifests, "\n---\n") {
		var manifest framework.Map
		if err := yaml.Unmarshal([]byte(text), &manifest); err != nil {
			t.Fatal(err)
		}
		in.Add(framework.NewObject("", manifest, "shop"))
	}
	outputs := map[string]string{}
	recordSetting := func(key, _ string, values ...string) bool {
		outputs[key] = strings.Join(values, " ")
		return true
	}
	result := framework.Convert(in, All(), framework.Options{
		Gateway: snapshot.Key{Namespace: "edge"}, IngressClass: "headgate", Set: recordSetting,
	})
	for _, m := range result.Manifests {
		outputs[m.Kind+" "+m.Namespace+"/"+m.Name] = report.CompactJSON(m.Map())
	}
	for key, change := range result.Services {
		if algorithm := change.Annotations["headgate.io/load-balance"]; algorithm != "" {
			outputs["load-balance of "+key.String()] = algorithm
		}
	}
	outputs["plan"] = fmt.Sprint(result.Steps)
	outputs["findings"] = fmt.Sprint(result.Findings)
	for source, verdict := range result.Verdicts {
		outputs[source.String()] = fmt.Sprint("is ", verdict.Verdict, verdict.Findings)
	}
	return outputs
}
