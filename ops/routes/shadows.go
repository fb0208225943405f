package routes

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

func markShadows(hits []Hit) {
	byHost := map[*model.Host][]*Hit{}
	for i := range hits {
		if hit := &hits[i]; hit.position > 0 {
			byHost[hit.host] = append(byHost[hit.host], hit)
		}
	}
	for _, hitsOfHost := range byHost {
		index := newShadowIndex(hitsOfHost)
		for _, hit := range hitsOfHost {
			hit.shadow = index.find(hit.position)
		}
	}
}

// shadowIndex finds the earlier rule of a Gateway's host that takes all requests of a later one. It is nil for a host of Ingresses, which
// omits the paths that lose a conflict.
type shadowIndex struct {
	routes          []*model.Route
	positionsByPath map[model.PathMatch][]int
}

// newShadowIndex takes hits of one host. It indexes only the rules that could shadow them, because each page of a list makes its own index.
func newShadowIndex(hits []*Hit) *shadowIndex {
	host := hits[0].host
	if host.Listener == "" {
		return nil
	}
	x := &shadowIndex{routes: host.Routes, positionsByPath: map[model.PathMatch][]int{}}
	usedConditions := map[model.ValueMatch]bool{}
	last := 0
	for _, hit := range hits {
		last = max(last, hit.position)
		for _, path := range coveringPaths(hit.route.Match.Path) {
			x.positionsByPath[path] = nil
		}
		for _, condition := range hit.route.Match.When.Values() {
			usedConditions[condition] = true
		}
	}
	isUnused := func(condition model.ValueMatch) bool { return !usedConditions[condition] }
	for i, r := range x.routes[:last] {
		path := comparablePath(r.Match.Path)
		positions, mayCover := x.positionsByPath[path]
		if when := r.Match.When; mayCover && when != nil {
			mayCover = !slices.ContainsFunc(when.Headers, isUnused) && !slices.ContainsFunc(when.Query, isUnused)
		}
		if mayCover && !r.Match.Vague && !r.Variant.ContinuesRule() {
			x.positionsByPath[path] = append(positions, i)
		}
	}
	return x
}

func comparablePath(path model.PathMatch) model.PathMatch {
	if path.Type == model.PathPrefix {
		path.Value = strings.TrimRight(path.Value, "/")
	}
	return path
}

// find returns nil if the route gets some requests, or if that depends on a regex.
func (x *shadowIndex) find(position int) *model.Route {
	if x == nil {
		return nil
	}
	route := x.routes[position]
	first := position
	for _, path := range coveringPaths(route.Match.Path) {
		for _, i := range x.positionsByPath[path] {
			if i >= first {
				break
			}
			earlier := x.routes[i]
			mayYield := earlier.Yields != nil && earlier.Source.Namespace != route.Source.Namespace
			if !mayYield && implies(route.Match.When, earlier.Match.When) {
				first = i
			}
		}
	}
	if first == position {
		return nil
	}
	return x.routes[first]
}

// coveringPaths returns the path itself, and each prefix that matches all its requests.
func coveringPaths(path model.PathMatch) []model.PathMatch {
	paths := []model.PathMatch{comparablePath(path), {Type: model.PathPrefix}}
	literal := path.Value
	switch path.Type {
	case model.PathPrefix, model.PathExact:
		literal += "/"
	case model.PathRegex:
		whole := model.WholeRegex(path.Value)
		lower, _ := model.LiteralStart(whole)
		if literal = ""; len(lower) <= len(path.Value) && strings.EqualFold(path.Value[:len(lower)], lower) {
			literal = path.Value[:len(lower)]
		}
	case model.PathBeginning:
	}
	for i := 1; i < len(literal); i++ {
		if literal[i] == '/' {
			paths = append(paths, model.PathMatch{Type: model.PathPrefix, Value: literal[:i]})
		}
	}
	return paths
}

// implies reports whether each request that meets the conditions own also meets other.
func implies(own, other *model.Conditions) bool {
	if other == nil {
		return true
	}
	if own == nil {
		return false
	}
	includes := func(all, wanted []model.ValueMatch) bool {
		return !slices.ContainsFunc(wanted, func(v model.ValueMatch) bool { return !slices.Contains(all, v) })
	}
	return (other.Method == "" || other.Method == own.Method) && includes(own.Headers, other.Headers) && includes(own.Query, other.Query)
}
