package routes

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

// shadowIndex finds the earlier rule of a Gateway's host that takes all requests of a later one. It is filled on first use, because a
// search describes few of the hosts that it scans. It is nil for a host of Ingresses, which omits the paths that lose a conflict.
type shadowIndex struct {
	routes          []*model.Route
	positionsByPath map[model.PathMatch][]int
}

func newShadowIndex(host *model.Host) *shadowIndex {
	if host.Listener == "" || len(host.Routes) < 2 {
		return nil
	}
	return &shadowIndex{routes: host.Routes}
}

func (x *shadowIndex) fill() {
	x.positionsByPath = map[model.PathMatch][]int{}
	for i, r := range x.routes {
		if !r.Match.Vague && !r.Variant.ContinuesRule() {
			path := comparablePath(r.Match.Path)
			x.positionsByPath[path] = append(x.positionsByPath[path], i)
		}
	}
}

func comparablePath(path model.PathMatch) model.PathMatch {
	if path.Type == model.PathPrefix {
		path.Value = strings.TrimRight(path.Value, "/")
	}
	return path
}

// find returns nil if the route gets some requests, or if only running a regex could tell.
func (x *shadowIndex) find(position int) *model.Route {
	if x == nil {
		return nil
	}
	if x.positionsByPath == nil {
		x.fill()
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
