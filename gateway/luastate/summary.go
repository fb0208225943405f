package luastate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Summary counts the contents of an encoded state, which is the set of JSON objects that configure nginx's Lua code. The daemon uses it
// while it has no model, for example after a restart, when it has loaded the saved state but has not read the cluster yet.
type Summary struct {
	Hosts, Routes, Upstreams, Peers, Certificates int
	// Ingresses lists the Ingresses whose routes are served, sorted by namespace and name.
	Ingresses []Owner
}

// Owner is the namespace and name of an object.
type Owner struct{ Namespace, Name string }

// Summarize counts the objects of an encoded state. The state stores each object under the hash of its JSON. pointers maps an object's key,
// such as "host/shop.example", to that hash, and loadBody returns the JSON for a hash. Unreadable objects are skipped, and the first such
// error is returned with the partial result.
func Summarize(pointers map[string]string, loadBody func(hash string) ([]byte, error)) (Summary, error) {
	var (
		summary  Summary
		owners   = map[Owner]bool{}
		firstErr error
		// A large Gateway API host keeps its routes in separate objects, called pages. Hosts may share a page, so cache the number of routes by
		// the hash of the page.
		routeCountByPage = map[string]int{}
	)
	// load returns an object's fields, still as raw JSON. read[T] then decodes one field, or returns the zero value if it is missing.
	load := func(pointer string) (f fields) {
		text, err := loadBody(pointers[pointer])
		if err == nil {
			err = json.Unmarshal(text, &f)
		}
		if err != nil && firstErr == nil {
			firstErr = fmt.Errorf("read %s: %w", pointer, err)
		}
		return f
	}
	for pointer := range pointers {
		switch kind, _, _ := strings.Cut(pointer, "/"); kind {
		case "host":
			host := load(pointer)
			for _, hash := range read[[]string](host, fieldPages) {
				if _, counted := routeCountByPage[hash]; !counted {
					page := load(pageKeyPrefix + hash)
					routeCountByPage[hash] = len(read[[]fields](page, fieldRoutes))
				}
				summary.Routes += routeCountByPage[hash]
			}
			routes := read[[]fields](host, fieldRoutes)
			summary.Hosts++
			summary.Routes += len(routes)
			for _, route := range routes {
				// source starts with the kind, namespace and name of the object that defines the route.
				if source := read[[]string](route, fieldSource); len(source) > 2 && source[0] == "Ingress" {
					owners[Owner{Namespace: source[1], Name: source[2]}] = true
				}
			}
		case "upstream":
			upstream := load(pointer)
			summary.Upstreams++
			summary.Peers += len(read[[]string](upstream, fieldPeers)) + len(read[[]string](upstream, fieldDraining))
		case "cert":
			summary.Certificates++
		}
	}
	summary.Ingresses = slices.SortedFunc(maps.Keys(owners), func(a, b Owner) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})
	return summary, firstErr
}
