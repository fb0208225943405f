package arch

import (
	"regexp"
	"strings"
	"testing"
)

// A metric that is declared directly with the Prometheus library would be missing from docs/reference/metrics.md.
func TestMetricsAreDeclaredInTables(t *testing.T) {
	declaration := regexp.MustCompile(
		`\bpromauto\.\w+|\bprometheus\.(V2\.)?(Must)?New(Desc|Const|Counter|Gauge|Histogram|Summary|Untyped)\w*`)
	isProductCode := func(path string) bool {
		return isGo(path) && !strings.HasSuffix(path, "_test.go") && !inAnyFolder(path, "test bench internal/metric")
	}
	for _, file := range readMatchingFiles(t, isProductCode) {
		if call := declaration.FindString(file.text); call != "" {
			t.Errorf("%s calls %s: declare the metric as a row of a metric.Table instead (see internal/metric)", file.path, call)
		}
	}
}
