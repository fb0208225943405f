package report

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"headgate/internal/lazyregexp"
)

type rewording struct{ now, before string }

// rewordings lists the edits to the subjects and messages of released findings, newest first. Users keep the IDs in their scripts, so
// the edits are undone before hashing. The text "now" must not occur in any finding that the edit left unchanged. Write a renamed page
// without "docs/", so that its former path does not count as a broken reference.
func rewordings() []rewording {
	return []rewording{
		{now: "on a pod that speaks", before: "on a backend that speaks"},
		{now: "use HTTP/1.1 to the pod", before: "use HTTP/1.1 to the backend"},
		{now: "a pod could send", before: "a backend could send"},
		{now: "that the pod's certificates", before: "that the backend's certificates"},
		{now: "cannot choose a Service", before: "cannot choose a backend"},
		{now: "canary Ingress for another Service", before: "canary Ingress for another backend"},
		{now: "sets that for all Services", before: "sets that for all backends"},
		{now: "for a Service without TLS", before: "for a backend without TLS"},
		{now: "an endpoint that is not verified", before: "a backend that is not verified"},
		{now: "verifies an endpoint by", before: "verifies a backend by"},
		{now: "only endpoints with TLS", before: "only backends with TLS"},
		{now: "an endpoint is verified by", before: "a backend is verified by"},
		{now: "for TLS to pods apply", before: "for TLS to backends apply"},
		{now: "if the pod needs it", before: "if the backend needs it"},
		{now: "to a pod with TLS", before: "to a backend with TLS"},
		{now: "certificate of the pod is not", before: "certificate of the backend is not"},
		{now: "to it, and has an error", before: "to it, and has a mistake"},
		{now: "its manifest has an error", before: "its manifest has a mistake"},
		{now: "fix its other errors", before: "fix its other problems"},
		{now: "fix the errors of that object, or use a different hostname", before: "fix the problems of that object, or use another host"},
		{now: "pods do not get", before: "backends do not get"},
		{now: "the pods get no requests", before: "the backends get no requests"},
		{now: "pods get no X-", before: "backends get no X-"},
		{now: "pods get no client", before: "backends get no client"},
		{now: "the pod does not get", before: "the backend does not get"},
		{now: "the pod gets ", before: "the backend gets "},
		{now: "the pod answers", before: "the backend answers"},
		{now: "so pods see", before: "so backends see"},
		{now: "reaches the pods; to", before: "reaches the backend; to"},
		{now: "connections reach the pods", before: "connections reach the backend"},
		{now: " in the pods", before: " in the backend"},
		{now: "the pods are not reached over", before: "the backend is not reached over"},
		{now: "so no Service gets traffic", before: "so no backend gets traffic"},
		{now: "go to the Service of the path", before: "go to the backend of the path"},
		{now: "to the same Service port", before: "to the same backend"},
		{now: "so its routes fail closed", before: "so its routes are closed"},
		{now: "of the policy fail closed", before: "of the policy are closed"},
		{now: "may mean fails closed", before: "may mean is closed"},
		{now: "so that access control is not in force", before: "so that check is not in force"},
		{now: "has the same hostname, so", before: "has the same host name, so"},
		{now: "it has no hostname and", before: "it has no host name and"},
		{now: "listener with a hostname", before: "listener with a host name"},
		{now: "a plain hostname", before: "a plain host name"},
		{now: "holds for all hostnames", before: "holds for all hosts"},
		{now: "older ones for all hostnames", before: "older ones for all hosts"},
		{now: "decide this for all hostnames", before: "decide this for all hosts"},
		{now: "all hostnames offer", before: "all hosts offer"},
		{now: "operations/network.md", before: "operations/reaching-pods.md"},
		{now: "direct server return", before: "direct return"},
		{now: "an Ingress an allowlist", before: "an Ingress an allow-list"},
		{now: "the listener fails closed", before: "the listener is closed"},
		{now: "until then its routes fail closed", before: "until then its routes are closed"},
		{now: "the same access control, and then", before: "the same check, and then"},
		{now: "not a hostname", before: "not a host name"},
		{now: "another hostname", before: "another host name"},
		{now: "ordered without a hostname", before: "ordered without a host name"},
		{now: "or an exact hostname", before: "or an exact host name"},
		{now: "write the hostnames of the route", before: "write the host names of the route"},
		{now: "settings need a hostname", before: "settings need a host name"},
		{now: "hostnames of TLSRoutes", before: "host names of TLSRoutes"},
		{now: "set it to a hostname", before: "set it to a host name"},
		{now: "listeners × hostnames", before: "listeners × host names"},
		{now: "carries no hostname", before: "carries no host name"},
		{now: "to exempt a path, move it to a second Ingress without auth-url or global authentication; in the snippet, ", before: ""},
		{now: "namespaces, and run 'headgate bootstrap'", before: "namespaces, and apply 'headgate rbac' again"},
	}
}

// In its released wording, this message began with the dependent object instead of the file that has the error.
var inheritedFailure = lazyregexp.New(`[^"]+( cannot be built, and its patches [^"]+ that file), on which ([^"]+) depends`)

// CauseID returns the ID of a finding for --accept. It is stable between runs and between releases.
func CauseID(subject, message string) string { return CauseIDWithValue(subject, message, "") }

// CauseIDWithValue returns an ID that also changes with a value of the user's input.
func CauseIDWithValue(subject, message, value string) string {
	for _, edit := range rewordings() {
		subject, message = strings.ReplaceAll(subject, edit.now, edit.before), strings.ReplaceAll(message, edit.now, edit.before)
	}
	message = inheritedFailure.ReplaceAllString(message, "${2}${1}")
	sum := sha256.Sum256([]byte(subject + "\x00" + message + value))
	return hex.EncodeToString(sum[:4])
}
