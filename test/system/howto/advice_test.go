package howto

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"headgate/internal/health"
	"headgate/internal/shell"
	"headgate/ops/doctor"
	"headgate/test/kit/product"
)

// printInstallation prints what no advice may change: the rights in the cluster, and the settings and the token's binding on edge2.
const printInstallation = `kubectl get clusterroles,clusterrolebindings,roles,rolebindings,ingressclasses,validatingadmissionpolicies \
		-A -o json | jq -c '.items[] | select(.metadata.name | startswith("headgate")) | .metadata |= {namespace, name} | del(.status)'
	kubectl -n headgate-system get secrets -o name
	ssh edge2 'cd /etc/headgate; cat headgate.yaml; stat -c %a kubeconfig; grep server kubeconfig'
	ssh edge2 grep token: /etc/headgate/kubeconfig | jq -R 'split(".")[1] | gsub("-"; "+") | gsub("_"; "/") | @base64d | fromjson |
		."kubernetes.io".secret.name'`

// followAdvice causes one fault after the other on the installation of the quick start, and runs the advised commands as they are printed.
func (h *host) followAdvice() {
	const (
		deleteBinding = "kubectl delete clusterrolebinding headgate-read"
		install       = "; ssh edge2 'cat >/etc/headgate/kubeconfig' <"
		shortenToken  = "headgate bootstrap --token-lifetime 24h --hosts edge2 --out short" + install + "short/edge2.kubeconfig"
		askDoctor     = "headgate doctor"
	)
	remedy := func(code health.Code) string { return health.New(code, "").Remedy }
	before, err := h.run("set -e -o pipefail\n" + printInstallation)
	if err != nil || !strings.HasSuffix(before, "\"headgate-host-edge2\"\n") {
		h.t.Fatalf("describe the installation: %v\n%s", err, before)
	}
	for _, c := range []struct{ fault, finding, advice string }{
		{deleteBinding, "may not list, watch services", askDoctor},
		{deleteBinding, "may not list, watch services", remedy(health.PermissionMissing)},
		{"kubectl delete clusterrole headgate-status", "may not patch ingresses/status", h.alertAdvice("HeadgatePermissionMissing")},
		{"kubectl delete validatingadmissionpolicy headgate-status.headgate-system", "can change the annotations", askDoctor},
		{shortenToken, "this host needs a new kubeconfig", remedy(health.CredentialExpiring)},
		{shortenToken, "the token expires on", h.alertAdvice("HeadgateCredentialExpiring")},
		{"headgate bootstrap --out shared" + install + "shared", "this host has a shared token", askDoctor},
		{"kubectl -n headgate-system delete secret headgate-host-edge2", "refuses our credentials", askDoctor},
		{"ssh edge2 headgate drain --wait 1s", string(health.HostDrained), askDoctor},
		{"ssh edge2 systemctl disable --now headgate-vip", string(health.VIPProcessUnreachable), askDoctor},
	} {
		h.mustRun(c.fault)
		var fix string
		product.Until(h.t, "doctor reports: "+c.finding, func() bool {
			fix = h.doctorsFix(c.finding)
			return fix != ""
		})
		if !strings.HasPrefix(c.advice, askDoctor) {
			fix = c.advice
		}
		h.t.Logf("%s: %s", c.finding, fix)
		h.runAdvice(fix)
		product.Until(h.t, fix+" has ended: "+c.finding, func() bool { return h.doctorsFix(c.finding) == "" })
		if after, _ := h.run(printInstallation); after != before {
			h.t.Fatalf("%s has changed the installation from\n%s\nto\n%s", fix, before, after)
		}
	}
	h.mustRun("ssh edge2 headgate status --wait")
}

// doctorsFix returns the advice for the first warning or failure on edge2 that has the text in its code or message, or "".
func (h *host) doctorsFix(finding string) string {
	output, _ := h.run("ssh edge2 headgate doctor -o json 2>/dev/null")
	var report doctor.Report
	if err := json.Unmarshal([]byte(output), &report); err != nil || len(report.Lines) == 0 {
		h.t.Fatalf("read doctor's report: %v\n%s", err, output)
	}
	i := slices.IndexFunc(report.Lines, func(line doctor.Line) bool {
		refersToOtherLines := strings.HasPrefix(line.Fix, "see the other findings")
		return line.Verdict != doctor.OK && !refersToOtherLines && strings.Contains(fmt.Sprint(line.Code, line.Message), finding)
	})
	if i < 0 {
		return ""
	}
	return report.Lines[i].Fix
}

func (h *host) alertAdvice(name string) string {
	pattern := regexp.MustCompile(`(?s)alert: ` + name + `\n.*?summary: [^\n]*?(headgate \w+(?: --[\w-]+)*)`)
	match := pattern.FindStringSubmatch(product.Read(h.t, "../../../docs/operations/alerts.yaml"))
	if match == nil {
		h.t.Fatalf("the alert %s advises no command", name)
	}
	return match[1]
}

func (h *host) runAdvice(advice string) {
	if !strings.HasPrefix(advice, "headgate bootstrap") {
		h.mustRun("ssh edge2 " + shell.Quote(advice))
		return
	}
	// The workstation shares edge1's files in this test, but a real one has no headgate.yaml.
	onWorkstation, _, _ := strings.Cut(advice, " (")
	h.mustRun("unshare --mount sh -ec " + shell.Quote("mount -t tmpfs empty /etc/headgate; "+onWorkstation))
	if _, onHost, found := strings.Cut(advice, "copy the file to this host, and run: "); found {
		h.mustRun("scp kubeconfigs/edge2.kubeconfig root@edge2:; ssh edge2 " + shell.Quote(onHost))
	}
}
