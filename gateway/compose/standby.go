package compose

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// resolveOrStandby is resolve, but takes the standby backend for a Service or port that does not exist.
func (h *hostBuild) resolveOrStandby(c *candidate) (ref upstreamRef, cookie bool, why string) {
	reported := len(h.problems)
	if ref, cookie, why = h.resolve(c); why == "" || c.path.Backend.Invalid != "" {
		return ref, cookie, why
	}
	if ref, c.onStandby = h.standby(c); !c.onStandby {
		return ref, false, why
	}
	h.problems[reported].Message = fmt.Sprintf("%s; Service %s answers instead", why, ref.service)
	h.problems[reported].Effect = problem.Served
	return ref, false, ""
}

func (h *hostBuild) standby(c *candidate) (upstreamRef, bool) {
	asked, _ := model.FilterOf[errorpages.Filter](c.path.Filters.List)
	if asked.Service == "" {
		return upstreamRef{}, false
	}
	return h.firstPort(c, snapshot.Key{Namespace: c.version.Meta.Namespace, Name: asked.Service}, asked.Setting)
}

// firstPort finds the first TCP port of a Service, or warns that there is none.
func (h *hostBuild) firstPort(c *candidate, key snapshot.Key, setting claim.Setting) (upstreamRef, bool) {
	h.seenServices = append(h.seenServices, key)
	if h.foreignGuard(c, key) != "" {
		return upstreamRef{}, false
	}
	if service := h.inputs.services[key]; service != nil {
		for _, port := range service.Ports {
			if port.Protocol == "TCP" && port.Number != 0 {
				return upstreamRef{service: key, port: port.Number}, true
			}
		}
	}
	message := fmt.Sprintf("%s: there is no Service %s with a TCP port; create it", setting.Title, key)
	p := c.version.Warning(setting.Field, problem.BackendNotFound, message)
	h.problems = append(h.problems, p.WaitsFor("Service", key).Until(problem.ServedWithout))
	return upstreamRef{}, false
}
