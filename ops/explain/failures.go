package explain

import (
	"net/http"

	"headgate/gateway/failure"
	"headgate/sync/nginx/luapush"
)

// History knows how real requests have failed. The probe cannot find that out, because it contacts no pod and counts against no limit.
type History interface {
	Failures() []failure.Summary
	LastError(address string) *failure.EndpointError
}

// addFailures names the reason of the probe's own error, and lists the recent failures of its route.
func (e *explainer) addFailures() {
	if e.Outcome == Failure {
		e.FailureReason = e.seen.Reason
		if e.FailureReason == "" && e.Status == http.StatusRequestEntityTooLarge { // nginx has refused it before Lua could
			e.FailureReason = failure.BodyTooLarge
		}
	}
	if e.History == nil || e.Source == nil || e.Host == nil {
		return
	}
	for _, s := range e.History.Failures() {
		sameObject := s.Kind == e.Source.Kind && s.Object == e.Source.Namespace+"/"+e.Source.Name
		if sameObject && s.Host == e.Host.Name && s.Service == e.Source.Service && s.Port == e.Source.Port {
			e.Failures = append(e.Failures, s)
		}
	}
}

func (e *explainer) troubledEndpoints(all []luapush.PeerView) (troubled []luapush.PeerView) {
	for _, endpoint := range all {
		if e.History != nil {
			endpoint.LastError = e.History.LastError(endpoint.Address)
		}
		if endpoint.Down || endpoint.EjectedMs > 0 || endpoint.LastError != nil {
			troubled = append(troubled, endpoint)
		}
	}
	return troubled
}
