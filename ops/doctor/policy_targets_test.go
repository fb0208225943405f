package doctor

import (
	"strings"
	"testing"

	"headgate/config"
)

// The configuration applies the policy shop/login to two Services, but only shop/admin exists. A typo such as "admins" would leave a
// Service unprotected, so the check must warn about it.
func TestAMisspeltTargetOfAPolicyIsReported(t *testing.T) {
	const service = "---\n{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: admin}, spec: {ports: [{port: 80}]}}\n"
	r := newTestChecker(t, t.TempDir())
	r.Config.Manifests = []string{writeFileTree(t, map[string]string{"site.yaml": service})}
	r.Config.Policies = []config.DefaultPolicy{{Use: "shop/login", Targets: []string{"Service/shop/admin", "Service/shop/admins"}}}
	r.checkProtection(t.Context())

	var reported []string
	for _, line := range r.lines {
		if line.Verdict == Warn && strings.Contains(line.Message, "the target") {
			reported = append(reported, line.Message)
		}
	}
	if len(reported) != 1 || !strings.Contains(reported[0], "Service/shop/admins") {
		t.Errorf("the warnings are %q, want one about the misspelt target", reported)
	}
}
