package annotations

import (
	"fmt"
	"strings"

	"headgate/gateway/claim"
	"headgate/internal/spelling"
)

func (r *Reader) closestName(name string) string {
	if len(name) > 2*maxNameBytes { // far too long to be a typo
		return ""
	}
	best := ""
	maxEdits := min(3, len(name)/3)
	bestDistance := maxEdits + 1
	for candidate := range r.annotationsByName {
		d := spelling.DistanceUpTo(name, candidate, maxEdits)
		winsTie := best != "" && d == bestDistance && candidate < best
		if d < bestDistance || winsTie {
			best = candidate
			bestDistance = d
		}
	}
	return best
}

// maxNameBytes is the longest name part that Kubernetes accepts in an annotation.
const maxNameBytes = 63

// A misspelled access restriction makes the paths fail closed, because ignoring it would open them to everybody.
func (r *Reader) unknownFault(fullName string, annotations map[string]string) (Fault, bool) {
	if _, misplaced := r.misplaced[fullName]; misplaced { // a Service's annotation on an Ingress
		return Fault{Name: fullName, Kind: NoEffect,
			Message: fmt.Sprintf("annotation %s has no effect on an Ingress; write it on the Service of the paths", fullName)}, true
	}
	if intended := r.misspelledRestriction(fullName, annotations); intended != "" {
		return Fault{Name: fullName, Kind: Invalid, FailsClosed: true, Message: fmt.Sprintf(
			"annotation %q is unknown, and looks like one that restricts access; write %s", fullName, intended)}, true
	}
	if intended := r.withRightPrefix(fullName); intended != "" {
		return Fault{Name: fullName, Kind: Unknown,
			Message: fmt.Sprintf("annotation %q is unknown; %s; write %s", fullName, r.unknownConsequence, intended)}, true
	}
	for _, reader := range r.readers() {
		if name, ours := strings.CutPrefix(fullName, reader.prefix); ours {
			message := fmt.Sprintf("annotation %q is unknown; %s", fullName, r.unknownConsequence)
			if near := reader.closestName(name); near != "" {
				message = fmt.Sprintf("%s; did you mean %s%s?", message, reader.prefix, near)
			}
			return Fault{Name: fullName, Kind: Unknown, Message: message}, true
		}
	}
	return Fault{}, false
}

// withRightPrefix returns the full name of an annotation that is written without a prefix or under headgate.io, or "". Only an exact name
// counts, because other tools use annotations without a prefix too.
func (r *Reader) withRightPrefix(fullName string) string {
	name := strings.TrimPrefix(fullName, ServicePrefix+"/")
	for _, reader := range r.readers() {
		if reader.Knows(name) && reader.prefix+name != fullName {
			return reader.prefix + name
		}
	}
	if isIngress := r.headgateReader != nil; isIngress && ServicePrefix+"/"+fullName == claim.ACMEAnnotation {
		return claim.ACMEAnnotation
	}
	return ""
}

func (r *Reader) readers() []*Reader {
	if r.headgateReader == nil {
		return []*Reader{r}
	}
	return []*Reader{r, r.headgateReader}
}

func (r *Reader) misspelledRestriction(fullName string, annotations map[string]string) string {
	separator := strings.LastIndexByte(fullName, '/')
	if separator < 0 { // The author may have typed a dot or a backslash instead, as in "nginx.ingress.kubernetes.io.auth-url".
		separator = strings.LastIndexAny(fullName, `.\`)
	}
	nameStart := separator + 1
	if len(fullName) > 2*maxNameBytes || strings.TrimSpace(annotations[fullName]) == "" {
		return ""
	}
	prefix := strings.ToLower(fullName[:nameStart])
	if !r.resemblesOwnPrefix(prefix) {
		return ""
	}
	name := strings.TrimSpace(fullName[nameStart:])
	name = strings.ToLower(strings.ReplaceAll(name, "_", "-"))
	for _, reader := range r.readers() {
		intended := reader.closestName(name)
		annotation := reader.annotationsByName[intended]
		restrictsByItself := annotation.RestrictsAccess && annotation.Needs == ""
		if !restrictsByItself {
			continue
		}
		// closestName allows up to three edits, but failing closed needs a closer match. The distance is 0 if the mistake is in the prefix.
		isCloseEnough := spelling.Distance(name, intended) <= 1
		isAlreadyProtected := annotations[reader.prefix+intended] != ""
		if isCloseEnough && !isAlreadyProtected {
			return reader.prefix + intended
		}
	}
	return ""
}

// resemblesOwnPrefix reports whether a prefix, including its slash, is the Reader's prefix, a misspelling of it, or empty.
//
// The administrator can change r.prefix from its default, nginx.ingress.kubernetes.io (DefaultPrefix). Annotations with that default prefix
// are then meant for another controller, so they do not count as misspelled.
func (r *Reader) resemblesOwnPrefix(prefix string) bool {
	if prefix == r.prefix {
		return true
	}
	// Objects other than Ingresses only accept the exact prefix.
	isIngress := r.headgateReader != nil
	if !isIngress || prefix == DefaultPrefix+"/" {
		return false
	}
	has := func(word string) bool { return strings.Contains(prefix, word) }
	isTypoOf := func(ours string) bool {
		const maxTypos = 2
		return spelling.DistanceUpTo(prefix, ours, maxTypos) <= maxTypos
	}
	// Recognize mangled forms of ingress-nginx's prefix, such as "nginx.kubernetes.io/".
	if has("nginx") {
		if has("ingress") || has("kubernetes") || has("k8s") {
			return true
		}
	}
	return prefix == "" || isTypoOf(r.prefix) || isTypoOf(r.headgateReader.prefix)
}
