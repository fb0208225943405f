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
	// reviewTimeout leaves time to respond before the API server gives up.
	reviewTimeout = (apiServerTimeoutSeconds - 1) * time.Second
	// maxLines limits the errors and the warnings in one response. The API server truncates warnings once their total exceeds 4 KiB.
	maxLines = 10
)

// `headgate webhook status` tests the webhook with a probe: a dry run of an Ingress named ProbeName, in any class and namespace. The
// webhook responds with a warning that starts with ProbeResponse, such as "headgate: the webhook answers at 192.0.2.1:8443". That is the
// address which the API server has called. The command can thus tell whether the API server has picked up a changed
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
// address is the host and port that the API server has called.
func (s *Server) review(ctx context.Context, address string, r *admissionv1.AdmissionRequest) (*admissionv1.AdmissionResponse, outcome) {
	response := &admissionv1.AdmissionResponse{UID: r.UID, Allowed: true}
	kind, relevant := s.inScope(r)
	if !relevant {
		return response, admitted
	}
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	change, err := decodeChange(kind, r)
	var verdict admission.Verdict
	if err == nil {
		verdict, err = s.reviewer.review(ctx, change) // builds the configuration with the change, and collects the problems
	}
	switch {
	case err != nil:
		response.Warnings = []string{oneLine(NotChecked + err.Error())}
		return response, notChecked
	case isProbe(r):
		response.Warnings = []string{ProbeResponse + address}
		return response, admitted
	}
	refusals, warnings := describeProblems(verdict, kind.Name, change.New.Metadata().Name)
	response.Warnings = warnings
	if isDryRun(r) && len(refusals) == 0 {
		response.Warnings = append(response.Warnings, describeAccessChecks(verdict, kind.Name, change.New.Metadata().Key)...)
	}
	switch {
	case len(refusals) > 0:
		response.Allowed = false
		response.Result = &metav1.Status{
			Status: metav1.StatusFailure, Code: http.StatusBadRequest, Reason: metav1.StatusReasonBadRequest, Message: strings.Join(refusals, "\n"),
		}
		s.config.Log.Info("the webhook refused an object", "kind", kind.Name, "object", change.New.Metadata().String(),
			"user", r.UserInfo.Username, "reason", refusals[0])
		return response, refused
	case len(warnings) > 0:
		return response, warned
	}
	return response, admitted
}

// inScope returns the kind of the request's object, and reports whether the webhook should check the request. It repeats the rules of the
// ValidatingWebhookConfiguration, because somebody may have widened them.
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

// decodeChange decodes the new object and, for an update, the old object.
func decodeChange(kind snapshot.Kind, r *admissionv1.AdmissionRequest) (c admission.Change, err error) {
	decode := func(raw []byte) (snapshot.Object, error) {
		// DecodeFromCluster derives the Go type of the object from the Kind's field List, which is for the default API version. The request may
		// use another version, such as v1beta1. So decode with a copy of the Kind whose List is for the request's version.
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

// describeProblems turns the verdict's problems into messages, with the same wording as the Kubernetes Events for them. kind and name
// identify the object under review.
func describeProblems(v admission.Verdict, kind, name string) (refusals, warnings []string) {
	for _, unchecked := range v.Unchecked { // each says what could not be checked
		warnings = append(warnings, "headgate: "+unchecked)
	}
	for _, p := range v.Problems {
		text := fmt.Sprintf("%s: %s", p.Reason, problem.Text(p.Field, p.Message))
		if p.Object.Kind != kind || p.Object.Name != name { // the problem concerns another object, so name it
			text = fmt.Sprintf("%s %s: %s", p.Object.Kind, p.Object.Name, text)
		}
		if p.Warning {
			warnings = append(warnings, oneLine(text))
		} else {
			refusals = append(refusals, oneLine(text))
		}
	}
	return firstLines(refusals), firstLines(warnings)
}

// describeAccessChecks lists the access checks that policies apply to each path of the object, so that a dry run shows them to the author.
// If a policy belongs to another namespace, the lines only say that "some requests" are exempt from it, and not which.
func describeAccessChecks(v admission.Verdict, kind string, key snapshot.Key) (lines []string) {
	isOwnRouteWithPolicy := func(r *model.Route) bool {
		isOwn := r.Source.Name == key.Name && r.Source.Namespace == key.Namespace && r.Source.Kind == kind
		return isOwn && len(r.Policies) > 0
	}
	// v.Built is the configuration that would be served with the change.
	for _, path := range routecheck.CheckedPaths(v.Built, isOwnRouteWithPolicy) {
		for i, c := range path.Checks {
			// c.Object is the policy as "namespace/name", and c.Except describes the requests that it exempts.
			fromOtherNamespace := !strings.HasPrefix(c.Object, key.Namespace+"/")
			if c.Except != "" && fromOtherNamespace {
				path.Checks[i].Except = "some requests"
			}
		}
		lines = append(lines, oneLine("Checks: "+path.String()))
	}
	return firstLines(lines)
}

// firstLines keeps the first maxLines lines, and adds a line that counts the rest.
func firstLines(lines []string) []string {
	if len(lines) <= maxLines {
		return lines
	}
	return append(lines[:maxLines], fmt.Sprintf("and %d more; headgate lint lists all", len(lines)-maxLines))
}

// oneLine replaces control characters by spaces, because the API server drops a warning that contains any.
func oneLine(text string) string {
	return textfile.Printable(text, ' ')
}
