package cluster

import (
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/ops/doctor"
	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

func TestDoctorReportsEachMissingRBACRule(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	cluster.Install(t, snapshot.Kinds()...)
	shop := cluster.Namespace(t, "shop")
	settings := newConfig("", []string{shop}, "")
	// Apply only the first part of the RBAC manifest, which creates the ServiceAccount without any role. That part ends where the next YAML
	// document starts with a comment.
	const commandInHeader = "test"
	manifest := string(rbac.YAML(rbac.From(settings), commandInHeader))
	account, _, _ := strings.Cut(manifest, "---\n# ")
	cluster.Apply(t, account)
	settings.Kubeconfig = cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate")

	linesByArea := runDoctor(t, settings)
	// A missing permission for GatewayClasses causes only a hint, because their CRD may be installed for another controller.
	rules := slices.DeleteFunc(rbac.Rules(rbac.From(settings)), func(r rbac.Rule) bool { return r.Kind == "GatewayClass" })
	if first := linesByArea["rbac"][0]; first.Verdict != doctor.OK || !strings.Contains(first.Message, " --gateway-api") {
		t.Errorf("the first line should be a hint about Gateway API: %v", first)
	}
	// After the hint, the report must have one line for each entry of rules, in the same order.
	reportedMissing := 0
	for i, line := range linesByArea["rbac"][1:] {
		want := doctor.Fail
		if rules[i].Optional() {
			want = doctor.Warn
		}
		namesRuleAndFix := strings.HasPrefix(line.Message, "may not ") && strings.HasPrefix(line.Fix, "headgate bootstrap")
		if line.Verdict == want && namesRuleAndFix {
			reportedMissing++
		}
	}
	if reportedMissing != len(rules) {
		t.Errorf("%d of %d rules are named as missing: %v", reportedMissing, len(rules), linesByArea["rbac"])
	}
	pods := linesByArea["pods"]
	if len(pods) != 1 || pods[0].Verdict != doctor.Warn || !strings.Contains(pods[0].Message, "no pods are tested") {
		t.Errorf("pods: %v, want one warning that the test was skipped", pods)
	}

	cluster.Apply(t, string(rbac.YAML(rbac.From(settings), commandInHeader)))
	awaitRoles(t, settings.Kubeconfig, rules)
	linesByArea = runDoctor(t, settings)
	for area, want := range map[string]string{
		"rbac": "rules are granted", "pods": "there is no ready pod to try", "cluster": "the API server answers: Kubernetes",
	} {
		found := false
		for _, line := range linesByArea[area] {
			if line.Verdict == doctor.OK && strings.Contains(line.Message, want) {
				found = true
			}
			if line.Verdict == doctor.Fail {
				t.Errorf("%s: %s", area, line.Message)
			}
		}
		if !found {
			t.Errorf("%s does not say %q: %v", area, want, linesByArea[area])
		}
	}
}

func runDoctor(t *testing.T, c config.Config) map[string][]doctor.Line {
	t.Helper()
	c.StateDir = filepath.Join(t.TempDir(), "state")
	c.RuntimeDir = filepath.Join(t.TempDir(), "run")
	c.Listeners.HTTP = []netip.AddrPort{netip.MustParseAddrPort(product.FreeAddress(t))}
	c.Listeners.HTTPS = nil
	report := doctor.Doctor(t.Context(), doctor.Subject{Config: c, Version: "test", Host: doctor.LocalHost()})
	lines := map[string][]doctor.Line{}
	for _, line := range report.Lines {
		lines[line.Area] = append(lines[line.Area], line)
	}
	return lines
}
