package routing

import (
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// why is set if there is no upstream at all.
func (b *Builder) resolveBackendOrFallback(c *ClaimedPath) (ref upstream.Ref, usesAffinityCookie bool, why string) {
	problemIndex := len(b.Problems) // where resolveBackend will append its one problem, if the Service or port is missing
	ref, usesAffinityCookie, why = b.resolveBackend(c)
	if why == "" || c.Path.Backend.Invalid != "" {
		return ref, usesAffinityCookie, why
	}
	ref, c.usesErrorBackend = b.findStandby(c)
	if !c.usesErrorBackend {
		return ref, false, why
	}
	// Soften the problem that was just recorded, because the path is served after all.
	b.Problems[problemIndex].Message = fmt.Sprintf("%s; Service %s answers instead", why, ref.Service)
	b.Problems[problemIndex].Effect = problem.Served
	return ref, false, ""
}

// The Service of the default-backend annotation also serves error pages, so its name is stored in the filter for error pages.
func (b *Builder) findStandby(c *ClaimedPath) (upstream.Ref, bool) {
	errorPages, _ := model.FilterOf[errorpages.Filter](c.Path.Filters.List)
	if errorPages.Service == "" {
		return upstream.Ref{}, false
	}
	return b.firstPort(c, snapshot.Key{Namespace: c.Version.Meta.Namespace, Name: errorPages.Service}, errorPages.Setting)
}

func (b *Builder) firstPort(c *ClaimedPath, key snapshot.Key, setting claim.Setting) (upstream.Ref, bool) {
	b.SeenServices = append(b.SeenServices, key)
	if b.CheckForeignProtection(c, key) != "" || b.bypassesPolicy(c, key, setting) {
		return upstream.Ref{}, false
	}
	if service := b.Inputs.Services[key]; service != nil {
		for _, port := range service.Ports {
			if port.Protocol == "TCP" && port.Number != 0 {
				return upstream.Ref{Service: key, Port: port.Number}, true
			}
		}
	}
	message := fmt.Sprintf("%s: there is no Service %s with a TCP port; create it", setting.Title, key)
	p := c.Version.Warning(setting.Field, problem.BackendNotFound, message)
	b.Problems = append(b.Problems, p.WaitsFor("Service", key).WithOutcome(problem.ServedWithout))
	return upstream.Ref{}, false
}

func (b *Builder) policiesOfService(key snapshot.Key) []claim.PolicyRef {
	return b.Options.MigrationMappings.Entries.RefsForObject(claim.Key{Kind: "Service", Key: key})
}

// bypassesPolicy returns true, and records a warning, if the configuration protects a Service with a policy that the path lacks. The
// proxy switches to a default backend only after the path's access checks have run, so it could not apply that policy.
func (b *Builder) bypassesPolicy(c *ClaimedPath, key snapshot.Key, setting claim.Setting) bool {
	for _, ref := range b.policiesOfService(key) {
		// After a migration, a policy may replace access rules of another gateway product. Refuse the Service if those rules have changed
		// since the administrator confirmed the replacement.
		why := b.Inputs.Foreign.Verify(ref.Replaces)
		namesPolicy := ref.Name != "" // Without a name, the administrator has dropped the old rules without a replacement.
		if namesPolicy && !slices.Contains(c.Path.Filters.AttachedPolicies().Policies, ref.Key) {
			why = fmt.Sprintf("Service %s is protected by EdgePolicy %s, which this Ingress lacks; add that policy to %s, or use another Service",
				key, ref.Key, snapshot.PoliciesAnnotation)
		}
		if why != "" {
			p := c.Version.Warning(setting.Field, problem.ClosedForProtection, setting.Title+": "+why)
			b.Problems = append(b.Problems, p.WithOutcome(problem.SettingIgnored))
			return true
		}
	}
	return false
}
