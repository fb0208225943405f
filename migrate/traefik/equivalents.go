package traefik

import (
	"maps"
	"slices"

	"headgate/migrate/framework"
)

// listEquivalents tells the frame which Middlewares are replaced by policies alone, such as a chain of basicAuth and rateLimit.
func (t *translation) listEquivalents() {
	if len(t.installations) > 1 { // a Middleware may mean something else to each, for example because they trust other proxies
		return
	}
	for _, id := range slices.Sorted(maps.Keys(t.steps)) {
		steps := t.steps[id]
		middleware := steps[0].from.Object()
		if middleware == nil || middleware.Kind != "Middleware" || slices.ContainsFunc(steps, (*step).needsMoreThanPolicy) {
			continue
		}
		var policies []*framework.Policy
		for _, st := range steps {
			if st.policy != nil && !slices.Contains(policies, st.policy) {
				policies = append(policies, st.policy)
			}
		}
		t.Equivalent(middleware, policies)
	}
}

func (st *step) needsMoreThanPolicy() bool {
	editsHeaders := len(st.request)+len(st.response)+len(st.secure) > 0
	return editsHeaders || st.move != nil || st.cors != nil || st.retry != nil || len(st.only) > 0 || st.guards && st.policy == nil
}
