package protection_test

import (
	"strings"
	"testing"

	"headgate/test/kit/product"
)

// A failed command leaves its output file empty. The path that the file protects must not fall to the public path of another file.
func TestAnEmptiedFileOpensNothing(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t, "")
	s.Write("shop.yaml", smallIngress("shop", "headgate", "web", ""))
	s.Write("admin.yaml", strings.NewReplacer("admin.test", "shop.test", "path: /,", "path: /admin,").Replace(
		smallIngress("admin", "headgate", "web", "nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24")))
	s.Start()
	protected := map[string]int{"127.0.0.1 shop.test/": 200, "127.0.0.1 shop.test/admin": 403}
	s.expectStatuses(t, protected)
	expectReportedAndProtected := func() {
		t.Helper()
		product.AwaitText(t, "the file has become empty", func() string { return s.Output("status") })
		s.expectStatuses(t, protected)
	}
	s.Write("admin.yaml", "")
	expectReportedAndProtected()
	s.Stop()
	s.Start()
	expectReportedAndProtected()
	s.Remove("admin.yaml")
	s.expectStatuses(t, map[string]int{"127.0.0.1 shop.test/admin": 200})
}
