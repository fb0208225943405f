package arch

import (
	"strings"
	"testing"

	"headgate/test/kit/search"
)

// A metric that is declared directly with the Prometheus library would be missing from docs/reference/metrics.md.
func TestMetricsAreDeclaredInTables(t *testing.T) {
	declaration := search.Compile(t,
		`\bpromauto\.\w+|\bprometheus\.(V2\.)?(Must)?New(Desc|Const|Counter|Gauge|Histogram|Summary|Untyped)\w*`)
	isProductCode := func(path string) bool {
		return isGo(path) && !strings.HasSuffix(path, "_test.go") && !inAnyFolder(path, "test bench")
	}
	for _, file := range readMatchingFiles(t, isProductCode) {
		if calls := declaration.FindAll(file.text); len(calls) > 0 && !inFolder(file.path, "internal/metric") {
			t.Errorf("%s calls %s: declare the metric as a row of a metric.Table instead (see internal/metric)", file.path, calls[0][0])
		}
	}
}
