package doctor

import (
	"headgate/gateway/foreign"
)

// checkMigratedCopies looks for HTTPRoutes that a migration copied from another gateway's objects, and that still refer to those originals.
// With the setting followOldGateway, a copy fails closed when the access rules of its original change. Without that setting, such a change
// would go unnoticed.
func (r *checker) checkMigratedCopies() {
	if r.Config.FollowOldGateway {
		return
	}
	for _, route := range r.objects.HTTPRoutes {
		if route.Annotations[foreign.OriginalsAnnotation] != "" {
			fix := "set followOldGateway: true, or detach the copies by removing their annotation " + foreign.OriginalsAnnotation
			r.warn("copied routes, such as HTTPRoute %s, stay open when the access rules of the original routes change", route.Key).fix(fix)
			return
		}
	}
}
