package luastate

import (
	"hash/crc32"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// pagePointer, with the hash of its body, leads to a run of the rules of a large host. A page never changes, so a worker sees a host
// as a whole; and a change of one rule costs the encoding, the push and the decoding of one page.
const pagePointer = "setting/rules/"

const (
	// mostUnpaged is how many routes stand in the body of their host.
	mostUnpaged = 64
	// One rule in usualPage ends a page. Its content decides that, so that a new rule moves no other page's bounds.
	usualPage   = 32
	longestPage = 256
)

// IsPage reports whether a pointer leads to a part of a host, which Describe shows with that host.
func IsPage(pointer string) bool { return strings.HasPrefix(pointer, pagePointer) }

// page is a run of routes, encoded.
type page struct {
	routes  []*model.Route
	full    bool      // it would end here even if more routes followed
	objects []*Object // one, unless that would be too large
}

// pagedHosts remembers the pages of each large host by their first routes.
type pagedHosts map[model.HostKey]map[*model.Route]*page

// ruleEncoding is the work on the changed hosts of listeners of one model. The hosts of one HTTPRoute have the same routes in memory,
// which are encoded once.
type ruleEncoding struct {
	paged pagedHosts
	names *profileNames
	// What it has encoded so far, by the first route.
	unpaged, pages map[*model.Route]*page
}

func newRuleEncoding(paged pagedHosts, names *profileNames) ruleEncoding {
	return ruleEncoding{paged, names, map[*model.Route]*page{}, map[*model.Route]*page{}}
}

// host encodes a host as rulesBody does, or as {"routes": [], "pages": [hash]}.
func (e ruleEncoding) host(h *model.Host) *Object {
	pointer := HostPointer(h)
	if len(h.Routes) <= mostUnpaged {
		if o := e.whole(h.Routes); len(o.Body) <= MaxValueBytes {
			delete(e.paged, h.Key())
			return &Object{Pointer: pointer, Hash: o.Hash, Body: o.Body}
		}
	}
	known := e.paged[h.Key()]
	pages := make(map[*model.Route]*page, len(known))
	var objects []*Object
	for rest := h.Routes; len(rest) > 0; {
		next := known[rest[0]]
		if !next.begins(rest) {
			next = e.page(rest)
		}
		pages[rest[0]] = next
		objects = append(objects, next.objects...)
		rest = rest[len(next.routes):]
	}
	e.paged[h.Key()] = pages
	var j jsonWriter
	j.object(func() {
		j.field(fieldPages).array(len(objects), func(i int) { j.text(objects[i].Hash) })
		j.field(fieldRoutes).array(0, nil)
	})
	return newObject(pointer, j.buf)
}

// whole returns the body of all routes, without a pointer.
func (e ruleEncoding) whole(routes []*model.Route) *Object {
	var first *model.Route
	if len(routes) > 0 {
		first = routes[0]
	}
	if p := e.unpaged[first]; p == nil || !slices.Equal(p.routes, routes) {
		e.unpaged[first] = &page{routes: routes, objects: []*Object{newObject("", rulesBody(routes, e.names))}}
	}
	return e.unpaged[first].objects[0]
}

// page returns the first page of some routes.
func (e ruleEncoding) page(routes []*model.Route) *page {
	p := e.pages[routes[0]]
	if !p.begins(routes) {
		p = cutPage(routes)
		p.objects = pageObjects(p.routes, e.names)
		e.pages[routes[0]] = p
	}
	return p
}

// begins reports whether cutPage would give this page again. p may be nil.
func (p *page) begins(routes []*model.Route) bool {
	if p == nil {
		return false
	}
	n := len(p.routes)
	return n <= len(routes) && slices.Equal(p.routes, routes[:n]) && (n == len(routes) || p.full && !routes[n].Variant.Follows())
}

func cutPage(routes []*model.Route) *page {
	n := 0
	full := false
	for n < len(routes) && !full {
		r := routes[n]
		n += variantCount(routes[n:])
		full = n >= longestPage || crc32.ChecksumIEEE([]byte(r.Source.Name+r.Match.Path.Value+r.Match.When.String()))%usualPage == 0
	}
	return &page{routes: slices.Clone(routes[:n]), full: full}
}

func pageObjects(routes []*model.Route, names *profileNames) []*Object {
	body := rulesBody(routes, names)
	half := max(len(routes)/2, variantCount(routes))
	if len(body) > MaxValueBytes && half < len(routes) {
		for routes[half].Variant.Follows() {
			half--
		}
		return append(pageObjects(routes[:half], names), pageObjects(routes[half:], names)...)
	}
	o := newObject(pagePointer, body)
	o.Pointer += o.Hash
	return []*Object{o}
}

// forget drops the pages of hosts that are not in the sorted list.
func (p pagedHosts) forget(hosts []*model.Host) {
	for key := range p {
		if _, found := model.FindHost(hosts, key); !found {
			delete(p, key)
		}
	}
}

// objects lists all pages by their pointers, each once.
func (p pagedHosts) objects() []*Object {
	var all []*Object
	for _, pages := range p {
		for _, one := range pages {
			all = append(all, one.objects...)
		}
	}
	slices.SortFunc(all, func(a, b *Object) int { return strings.Compare(a.Pointer, b.Pointer) })
	return slices.CompactFunc(all, func(a, b *Object) bool { return a.Pointer == b.Pointer })
}
