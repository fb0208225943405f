package luastate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// Summary counts the contents of an encoded state. The daemon uses it while it has no model, for example after a restart, when it has
// loaded the saved state but has not read the cluster yet.
type Summary struct {
	Hosts, Routes, Upstreams, Peers, Certificates int
	// Ingresses lists the Ingresses whose routes are served, sorted by namespace and name.
	Ingresses []Owner
}

// Owner is the namespace and name of an object.
type Owner struct{ Namespace, Name string }

// Summarize counts the objects of an encoded state. Unreadable objects are skipped, and the first such error is returned with the partial
// result.
func Summarize(pointers map[string]string, loadBody func(hash string) ([]byte, error)) (Summary, error) {
	var (
		summary  Summary
		owners   = map[Owner]bool{}
		firstErr error
	)
	noteError := func(pointer string, err error) {
		if err != nil && firstErr == nil {
			firstErr = fmt.Errorf("read %s: %w", pointer, err)
		}
	}
	read := func(pointer string) []byte {
		text, err := loadBody(pointers[pointer])
		noteError(pointer, err)
		return text
	}
	load := func(target any, pointer string) { noteError(pointer, decodeInto(target, read(pointer))) }
	for pointer := range pointers {
		switch kind, _, _ := strings.Cut(pointer, "/"); kind {
		case "host":
			var h decodedHost
			load(&h, pointer)
			summary.Hosts++
			// Paths with equal settings share one entry of h.Routes, so that list cannot be counted.
			summary.Routes += len(outlineRoutes(&h)) + CountRoutes(outlineRules(&h, read))
			for _, r := range h.Routes {
				if s := r.Source.toModel(); s.Kind == "Ingress" {
					owners[Owner{Namespace: s.Namespace, Name: s.Name}] = true
				}
			}
		case "upstream":
			var peers peerLists
			load(&peers, pointer)
			summary.Upstreams++
			summary.Peers += len(peers.Ready) + len(peers.Draining)
		case "cert":
			summary.Certificates++
		}
	}
	summary.Ingresses = slices.SortedFunc(maps.Keys(owners), func(a, b Owner) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})
	return summary, firstErr
}

// CountRoutes counts as the list of routes does, where a rule that splits its traffic by weight is one route.
func CountRoutes(routes []*model.Route) (count int) {
	for _, r := range routes {
		if !r.Variant.ContinuesRule() {
			count++
		}
	}
	return count
}
