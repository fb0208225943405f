package ingresshost

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/filter"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// withAppRoot implements the app-root annotation, which redirects "/" to another path. candidates are the host's paths in matching
// order. The redirect of the oldest Ingress with the annotation is put first, unless "/" belongs to an older Ingress of another
// namespace.
//
// With app-root: /shop, the AppRootRedirect of an Ingress is an extra path "/", whose filter redirects to /shop.
func (ib *ingressBuild) withAppRoot(candidates []candidate) []candidate {
	var winner *core.Entry
	for _, e := range ib.entries { // the host's Ingresses, oldest first; Served is the version of each that is in use
		if e.Served.AppRootRedirect == nil || e.ClosedReason != "" { // The Ingress has no app-root, or all its paths return 503.
			continue
		}
		// Find out whether "/" is taken, by an older app-root or by an older path of another namespace.
		rootOwner := winner
		if rootOwner == nil {
			rootOwner = olderOwnerOfRoot(candidates, e)
		}
		if rootOwner == nil {
			winner = e
			continue
		}
		// "/" is taken, so warn, unless this Ingress asks for the same redirect as the winner.
		sameAsWinner := winner != nil && reflect.DeepEqual(winner.Served.AppRootRedirect.Filters, e.Served.AppRootRedirect.Filters)
		if !sameAsWinner {
			setting := e.Served.Object.Setting("app-root")
			ib.Problems = append(ib.Problems, e.Served.Warning(setting.Field, problem.PathConflict, fmt.Sprintf(
				"%s is ignored: \"/\" of host %q belongs to the older %s; set it there", setting.Title, ib.Name, rootOwner.Served.Key())))
		}
	}
	if winner == nil {
		return candidates
	}
	root := ib.newCandidate(winner, winner.Served.AppRootRedirect) // the path "/" with the redirect
	root.isAppRoot = true
	if slices.ContainsFunc(candidates, ib.protectsOnlyRoot) {
		root.Path = markAsHidingChecks(*root.Path)
	}
	// The redirect replaces any Exact path "/".
	candidates = slices.DeleteFunc(candidates, isExactRootCandidate)
	return slices.Insert(candidates, 0, root)
}

// isExactRootCandidate reports whether c is the Exact path "/", and is matched in the standard Kubernetes way rather than as a regex.
func isExactRootCandidate(c candidate) bool {
	return c.matching == asKubernetesPath && c.Path.Exact && c.Value == "/"
}

// protectsOnlyRoot reports whether a path has its own access control and matches only "/", so that the redirect hides it completely.
func (ib *ingressBuild) protectsOnlyRoot(c candidate) bool {
	isRootOnlyRegex := c.Path.Regex && strings.TrimPrefix(c.Value, "^") == "/$"
	if !isExactRootCandidate(c) && !isRootOnlyRegex {
		return false
	}
	// checks is a fingerprint of the path's access control. commonChecks is that of the global access control, which every route has.
	checks := ib.ChecksOfPath(c.Entry, c.Path)
	return checks != "" && checks != ib.commonChecks()
}

// markAsHidingChecks returns a copy of the app-root path, for a host on which the redirect hides a protected "/".
//
// A client could still reach the backend's "/" through a public path, because a backend may read "/public/..;/" as "/". The flag
// HidesChecks makes the proxy refuse such requests.
func markAsHidingChecks(root claim.Path) *claim.Path {
	redirectFilter, _ := model.FilterOf[redirect.Filter](root.Filters.List)
	redirectFilter.HidesChecks = true
	root.Filters = &claim.Filters{}
	filter.Add(root.Filters, redirectFilter)
	return &root
}

// olderOwnerOfRoot returns an Ingress of another namespace that is older than e and may serve "/", or nil.
func olderOwnerOfRoot(candidates []candidate, e *core.Entry) *core.Entry {
	// A setting of e may affect the Ingresses in its own namespace, and all younger ones. hostWideSetting implements that rule.
	var appRoot hostWideSetting
	appRoot.add(e)
	for i := range candidates {
		c := &candidates[i]
		isOlderInOtherNamespace := !appRoot.appliesTo(c.Entry)
		if !isOlderInOtherNamespace {
			continue
		}
		regexMayMatchRoot := c.Path.Regex && urlmatch.LiteralPrefix(c.Value) == "/"
		if c.Value == "/" || regexMayMatchRoot {
			return c.Entry
		}
	}
	return nil
}
