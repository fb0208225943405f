package annotations

import (
	"cmp"
	"fmt"
	"strings"

	"headgate/internal/spelling"
)

// nearest gives the known name that differs least from name, or "" when none is near. Ties go to the
// name that sorts first.
func (r *Reader) nearest(name string) string {
	if len(name) > 2*maxNameBytes {
		return ""
	}
	best := ""
	bestDistance := 1 + min(3, len(name)/3)
	for candidate := range r.known {
		d := spelling.Distance(name, candidate)
		if d < bestDistance || (d == bestDistance && best != "" && candidate < best) {
			best = candidate
			bestDistance = d
		}
	}
	return best
}

// maxNameBytes is the longest name part that Kubernetes accepts in an annotation.
const maxNameBytes = 63

// unknown reports an annotation that the reader does not know, unless it is somebody else's.
func (r *Reader) unknown(full string, in map[string]string) (Fault, bool) {
	if _, misplaced := r.elsewhere[full]; misplaced {
		return Fault{Name: full, Kind: Idle,
			Message: fmt.Sprintf("annotation %s has no effect on an Ingress; write it on the Service of the paths", full)}, true
	}
	if meant := r.meantGuard(full, in); meant != "" {
		return Fault{Name: full, Kind: Invalid, Closes: true, Message: fmt.Sprintf(
			"annotation %q is unknown, and looks like one that restricts access; write %s", full, meant)}, true
	}
	for _, reader := range r.readers() {
		if name, ours := strings.CutPrefix(full, reader.prefix); ours {
			message := fmt.Sprintf("annotation %q is unknown; %s", full, r.without)
			if near := reader.nearest(name); near != "" {
				message = fmt.Sprintf("%s; did you mean %s%s?", message, reader.prefix, near)
			}
			return Fault{Name: full, Kind: Unknown, Message: message}, true
		}
	}
	return Fault{}, false
}

// readers has one for each prefix that the object may use.
func (r *Reader) readers() []*Reader {
	if r.typed == nil {
		return []*Reader{r}
	}
	return []*Reader{r, r.typed}
}

// meantGuard names the annotation that restricts access of which full is a slip, in its prefix or by one letter of its name, unless
// that is set as well.
func (r *Reader) meantGuard(full string, in map[string]string) string {
	cut := cmp.Or(strings.LastIndexByte(full, '/')+1, strings.LastIndexAny(full, `.\`)+1)
	if len(full) > 2*maxNameBytes || strings.TrimSpace(in[full]) == "" || !r.meantPrefix(strings.ToLower(full[:cut])) {
		return ""
	}
	name := strings.ToLower(strings.ReplaceAll(strings.TrimSpace(full[cut:]), "_", "-"))
	for _, reader := range r.readers() {
		meant := reader.nearest(name)
		if a := reader.known[meant]; a.Guards && a.Needs == "" && spelling.Distance(name, meant) <= 1 && in[reader.prefix+meant] == "" {
			return reader.prefix + meant
		}
	}
	return ""
}

// meantPrefix reports whether a prefix, with its slash, is one of ours, a slip of one, or missing. DefaultPrefix is no slip: where
// another one is configured, it is that of another product.
func (r *Reader) meantPrefix(prefix string) bool {
	if prefix == r.prefix || r.typed == nil || prefix == DefaultPrefix+"/" {
		return prefix == r.prefix
	}
	has := func(word string) bool { return strings.Contains(prefix, word) }
	near := func(ours string) bool {
		const slips = 2
		return max(len(prefix)-len(ours), len(ours)-len(prefix)) <= slips && spelling.Distance(prefix, ours) <= slips
	}
	return prefix == "" || has("nginx") && (has("ingress") || has("kubernetes") || has("k8s")) || near(r.prefix) || near(r.typed.prefix)
}
