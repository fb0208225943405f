package traefik

import (
	"fmt"
	"slices"

	"headgate/migrate/overlap"
	"headgate/migrate/traefik/rule"
)

func (t *translation) noteUnusedRouter(r *router, format string, args ...any) {
	t.idleReasons[r.source] = append(t.idleReasons[r.source], fmt.Sprintf(format, args...))
}

func (t *translation) noteWrongScheme(r *router, e *entryPoint) {
	const noTLSFormat = "this router does not enable TLS, so Traefik sends it only plain HTTP requests, " +
		"but its entry point %s is converted to an HTTPS listener; %s"
	switch {
	case r.tls != nil:
		t.noteUnusedRouter(r,
			"this router enables TLS, but its entry point %s is converted to a plain HTTP listener; use an entry point with TLS", e.name)
	case r.source.Kind == "Ingress":
		t.noteUnusedRouter(r, noTLSFormat, e.name, "spec.tls only loads certificates, so set "+annotationPrefix+`router.tls to "true"`)
	default:
		t.noteUnusedRouter(r, noTLSFormat, e.name, "add spec.tls")
	}
}

// routers must be sorted by descending priority.
func (t *translation) noteShadowed(e *entryPoint, routers []*router) {
	var earlierRouters overlap.Index
	for i, r := range routers {
		for _, m := range r.matches {
			coversMatch := func(other rule.Match) bool { return other.Covers(m) }
			for _, at := range earlierRouters.Find(m.Area()) {
				if earlier := routers[at]; earlier.source != r.source && slices.ContainsFunc(earlier.matches, coversMatch) {
					t.noteUnusedRouter(r, "on entry point %s, %s matches the same requests with the same or a higher priority, and gets them",
						e.name, earlier.source)
					break
				}
			}
		}
		for _, m := range r.matches {
			earlierRouters.Add(m.Area(), i)
		}
	}
}

// An object whose router was merged into a router with a ClientIP matcher is skipped, because the merged route serves its requests.
func (t *translation) reportUnusedRouters() {
	for _, r := range t.Routes() {
		delete(t.idleReasons, r.Source)
	}
	for source := range t.mergedIntoClientIPRouter {
		delete(t.idleReasons, source)
	}
	for source, reasons := range t.idleReasons {
		for _, reason := range reasons {
			// A finding at the field metadata.name is about the whole object.
			source.Get("metadata.name").Differs("%s", reason)
		}
	}
}
