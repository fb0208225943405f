package doctor

import (
	"headgate/gateway/foreign"
)

// unfollowedCopies warns if copies of a migration still name their originals, but this host does not compare them.
func (r *run) unfollowedCopies() {
	if r.Config.FollowOldGateway {
		return
	}
	for _, route := range r.objects.HTTPRoutes {
		if route.Annotations[foreign.OriginalsAnnotation] != "" {
			r.warn("set followOldGateway: true, or detach the copies by removing their annotation "+foreign.OriginalsAnnotation,
				"copies such as HTTPRoute %s stay open if the access rules of their originals change", route.Key)
			return
		}
	}
}
