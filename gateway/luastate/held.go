package luastate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Summary counts the contents of an encoded state. It is used when no model exists yet, for example after a restart, when the daemon
// has loaded the saved state but has not read the cluster.
type Held struct {
	Hosts, Routes, Upstreams, Peers, Certificates int
	// Ingresses lists the Ingresses whose routes are served, sorted by namespace and name.
	Ingresses []Owner
}

// Owner is the namespace and name of an object.
type Owner struct{ Namespace, Name string }

// Summarize counts the objects of an encoded state. pointers maps keys such as "host/shop.example" to hashes, and loadBody returns the
// JSON for a hash. Unreadable objects are skipped, and the first such error is returned with the partial result.
func Sum(pointers map[string]string, body func(hash string) ([]byte, error)) (Held, error) {
	var (
		held   Held
		owners = map[Owner]bool{}
		failed error
		// A large host keeps its routes in pages. Hosts may share a page, so cache the number of routes per page.
		pageRoutes = map[string]int{}
	)
	load := func(pointer string) (f fields) {
		text, err := body(pointers[pointer])
		if err == nil {
			err = json.Unmarshal(text, &f)
		}
		if err != nil && failed == nil {
			failed = fmt.Errorf("read %s: %w", pointer, err)
		}
		return f
	}
	for pointer := range pointers {
		switch kind, _, _ := strings.Cut(pointer, "/"); kind {
		case "host":
			host := load(pointer)
			for _, hash := range read[[]string](host, fieldPages) {
				if _, counted := pageRoutes[hash]; !counted {
					pageRoutes[hash] = len(read[[]fields](load(pagePointer+hash), fieldRoutes))
				}
				held.Routes += pageRoutes[hash]
			}
			routes := read[[]fields](host, fieldRoutes)
			held.Hosts++
			held.Routes += len(routes)
			for _, route := range routes {
				if s := read[[]string](route, fieldSource); len(s) > 2 && s[0] == "Ingress" {
					owners[Owner{s[1], s[2]}] = true
				}
			}
		case "upstream":
			upstream := load(pointer)
			held.Upstreams++
			held.Peers += len(read[[]string](upstream, fieldPeers)) + len(read[[]string](upstream, fieldDraining))
		case "cert":
			held.Certificates++
		}
	}
	held.Ingresses = slices.SortedFunc(maps.Keys(owners), func(a, b Owner) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})
	return held, failed
}
