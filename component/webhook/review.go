package webhook

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	admissionv1 "k8s.io/api/admission/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/admission"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/internal/textfile"
)

const (
	// reviewTimeout leaves time for buildGrace and for the response before the API server gives up.
	reviewTimeout = (apiServerTimeoutSeconds - 1) * time.Second
	// maxLines limits the errors and the warnings in one response. The API server truncates warnings once their total exceeds 4 KiB.
	maxLines = 10
)

// `headgate webhook status` tests the webhook with a probe: a dry run of an Ingress named ProbeName, in any class and namespace. The
// webhook responds with a warning that consists of ProbeResponse and the address that the API server has called, such as "headgate: the
// webhook answers at 192.0.2.1:8443". From that address, the command can tell whether the API server has picked up a changed
// ValidatingWebhookConfiguration.
//
// If the webhook is unable to check an object, whether a probe or not, it returns a warning that starts with NotChecked.
const (
	ProbeName     = "headgate-webhook-probe"
	ProbeResponse = "headgate: the webhook answers at "
	NotChecked    = "headgate has not checked this object: "
)

// outcome is the label of headgate_webhook_reviews_total.
type outcome string

const (
	admitted   outcome = "admitted"
	warned     outcome = "warned"
	refused    outcome = "refused"
	notChecked outcome = "unjudged" // admitted because the check itself failed
)

// review decides on one admission request. It fails open: if the object cannot be checked, it is admitted with a warning. That is safe
// because the daemon copes with invalid objects, whereas a broken webhook must not block the cluster.
func (s *Server) review(
	ctx context.Context, address string, request *admissionv1.AdmissionRequest,
) (*admissionv1.AdmissionResponse, outcome) {
	response := &admissionv1.AdmissionResponse{UID: request.UID, Allowed: true}
	kind, relevant := s.inScope(request)
	if !relevant {
		return response, admitted
	}
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	change, err := decodeChange(kind, request)
	var verdict admission.Verdict
	if err == nil {
		verdict, err = s.reviewer.review(ctx, change)
	}
	switch {
	case err != nil:
		response.Warnings = []string{textfile.OneLine(NotChecked + err.Error())}
		return response, notChecked
	case isProbe(request):
		response.Warnings = []string{ProbeResponse + address}
		return response, admitted
	}
	refusals, warnings := describeProblems(verdict, kind.Name, change.New.Metadata().Name)
	if len(refusals) == 0 {
		warnings = append(describeClosedRoutes(verdict), warnings...) // They come first, because the API server drops the last warnings.
	}
	response.Warnings = warnings
	if isDryRun(request) && len(refusals) == 0 {
		response.Warnings = append(response.Warnings, describeAccessChecks(verdict, kind.Name, change.New.Metadata().Key)...)
	}
	switch {
	case len(refusals) > 0:
		response.Allowed = false
		response.Result = &metav1.Status{
			Status: metav1.StatusFailure, Code: http.StatusBadRequest, Reason: metav1.StatusReasonBadRequest, Message: strings.Join(refusals, "\n"),
		}
		s.config.Log.Info("the webhook refused an object", "kind", kind.Name, "object", change.New.Metadata().String(),
			"user", request.UserInfo.Username, "reason", refusals[0])
		return response, refused
	case len(warnings) > 0:
		return response, warned
	}
	return response, admitted
}

// inScope repeats the rules of the ValidatingWebhookConfiguration, because somebody may have widened them.
func (s *Server) inScope(r *admissionv1.AdmissionRequest) (snapshot.Kind, bool) {
	kind, _ := snapshot.KindNamed(r.Kind.Kind)
	isWrite := r.Operation == admissionv1.Create || r.Operation == admissionv1.Update
	if !isWrite || r.SubResource != "" { // the status is a subresource
		return kind, false
	}
	if !slices.Contains(admission.Kinds(), kind.Name) || kind.Group != r.Kind.Group {
		return kind, false
	}
	inWatchedNamespace := len(s.config.Namespaces) == 0 || slices.Contains(s.config.Namespaces, r.Namespace)
	return kind, inWatchedNamespace || isProbe(r)
}

func isProbe(r *admissionv1.AdmissionRequest) bool {
	return r.Name == ProbeName && isDryRun(r)
}

func isDryRun(r *admissionv1.AdmissionRequest) bool { return r.DryRun != nil && *r.DryRun }

func decodeChange(kind snapshot.Kind, r *admissionv1.AdmissionRequest) (c admission.Change, err error) {
	decode := func(raw []byte) (snapshot.Object, error) {
		// The request may use another API version than the default, such as v1beta1. DecodeFromCluster takes the Go type of the object from
		// kind.List, so decode with a copy of kind whose List is for the request's version.
		versioned := kind
		versioned.List = kind.ListAt(r.Kind.Version)
		o, err := versioned.DecodeFromCluster(raw)
		if o == nil {
			return nil, cmp.Or(err, fmt.Errorf("this is not a valid %s", kind.Name))
		}
		o.Metadata().Namespace = r.Namespace
		return o, nil
	}
	c.Kind = kind
	c.New, err = decode(r.Object.Raw)
	if err == nil && r.Operation == admissionv1.Update {
		c.Old, err = decode(r.OldObject.Raw)
	}
	return c, err
}

func describeProblems(verdict admission.Verdict, kind, name string) (refusals, warnings []string) {
	for _, unchecked := range verdict.Unchecked {
		warnings = append(warnings, "headgate: "+unchecked)
	}
	for _, p := range verdict.Problems {
		text := fmt.Sprintf("%s: %s", p.Reason, problem.Text(p.Field, p.Message))
		if p.Object.Kind != kind || p.Object.Name != name {
			text = fmt.Sprintf("%s %s: %s", p.Object.Kind, p.Object.Name, text)
		}
		if p.Warning {
			warnings = append(warnings, textfile.OneLine(text))
		} else {
			refusals = append(refusals, textfile.OneLine(text))
		}
	}
	return firstLines(refusals), firstLines(warnings)
}

func describeClosedRoutes(verdict admission.Verdict) (lines []string) {
	listed := verdict.Closed[:min(len(verdict.Closed), maxLines)]
	for _, route := range listed {
		lines = append(lines, textfile.OneLine("this change closes "+route.String()))
	}
	if more := len(verdict.Closed) - len(listed); more > 0 {
		lines = append(lines, fmt.Sprintf("this change closes further routes: %d", more))
	}
	if verdict.ClosedElsewhere > 0 {
		lines = append(lines, fmt.Sprintf("this change closes routes of other namespaces: %d", verdict.ClosedElsewhere))
	}
	return lines
}

// If a policy belongs to another namespace, the lines only say that "some requests" are exempt from it, and not which.
func describeAccessChecks(verdict admission.Verdict, kind string, key snapshot.Key) (lines []string) {
	isOwnRouteWithPolicy := func(r *model.Route) bool {
		isOwn := r.Source.Name == key.Name && r.Source.Namespace == key.Namespace && r.Source.Kind == kind
		return isOwn && len(r.Policies) > 0
	}
	for _, path := range routecheck.CheckedPaths(verdict.Built, isOwnRouteWithPolicy) {
		for i, check := range path.Checks {
			fromOtherNamespace := !strings.HasPrefix(check.Object, key.Namespace+"/")
			if check.Except != "" && fromOtherNamespace {
				path.Checks[i].Except = "some requests"
			}
		}
		lines = append(lines, textfile.OneLine("Checks: "+path.String()))
	}
	return firstLines(lines)
}

func firstLines(lines []string) []string {
	if len(lines) <= maxLines {
		return lines
	}
	return append(lines[:maxLines], fmt.Sprintf("and %d more; headgate lint lists all", len(lines)-maxLines))
}
