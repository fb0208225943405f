package kubewatch

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/rest"

	"headgate/internal/wakeup"
)

const (
	// pollInterval is the time between two polls of the API server's /readyz. It affects how fast another host takes over this host's virtual
	// IPs: an unresponsive server is noticed within pollInterval + pollTimeout, and the handover follows handoverDelay (vip/speaker) later.
	// Keep two rules when you change these values:
	//   - handoverDelay must exceed pollInterval.
	//   - pollInterval + pollTimeout + handoverDelay must stay well below the 15 s that such a handover may take.
	pollInterval  = 3 * time.Second
	retryInterval = time.Second // replaces pollInterval after a failure
	pollTimeout   = 3 * time.Second
	// failuresToReport is how many polls must fail in a row, so that one lost packet does not count as an outage.
	failuresToReport = 2

	readyPath = "/readyz"
)

// healthMonitor tracks the health of a connection to the Kubernetes API server. It observes every response, and also polls /readyz,
// because client-go's informers do not report refused connections, and a dead watch looks like an idle one.
//
// The monitor reports two levels of trouble:
//   - A "fault" is any single sign of an unstable connection, such as one failed request. If many objects vanish soon after a fault,
//     headgate doubts that they were deleted, and keeps serving them.
//   - The server is "unhealthy" only after failuresToReport polls have failed in a row.
type healthMonitor struct {
	log              *slog.Logger
	kubeconfigPath   string        // its path, for messages
	pollNow          chan struct{} // capacity 1; triggers an immediate poll after a failed request
	recordFault      func(reason string)
	initialListsDone atomic.Bool // true once the informers have finished their initial lists
	// onRecovery is called when the server responds again after a failure. If it returns false, it is called again after the next successful
	// poll. outage is true if the failure lasted long enough for the server to count as unhealthy.
	onRecovery func(ctx context.Context, outage bool) bool
	// onPollFailure is called after each failed poll. It must not block.
	onPollFailure func()
	outages       watchOutages

	mu                 sync.Mutex // guards the fields below
	healthy            bool
	since              time.Time // when healthy last changed
	lastError          string
	unauthorized       bool // the last poll got a 401
	unknownCA          bool // the last poll could not verify the server
	pluginHangs        bool // the last poll could not get credentials
	lastContact        time.Time
	failures           int                     // the number of consecutive failed polls
	forbidden          map[resourceRead]string // for each denied request, the RBAC rule to add
	missingPermissions []string                // the RBAC permissions that headgate is known to lack
}

func newHealthMonitor(log *slog.Logger, kubeconfig string) *healthMonitor {
	return &healthMonitor{
		recordFault: func(string) {}, onRecovery: func(context.Context, bool) bool { return true }, onPollFailure: func() {},
		log: log, kubeconfigPath: kubeconfig, pollNow: make(chan struct{}, 1), since: time.Now(), forbidden: map[resourceRead]string{},
	}
}

func (h *healthMonitor) currentHealth() Health {
	h.mu.Lock()
	defer h.mu.Unlock()
	return Health{
		Healthy: h.healthy, Since: h.since, LastError: h.lastError, LastContact: h.lastContact, UnknownCA: h.unknownCA,
		Forbidden: slices.Sorted(maps.Values(h.forbidden)), MissingPermissions: h.missingPermissions,
	}
}

func (h *healthMonitor) run(ctx context.Context, client rest.Interface) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	recoveryIsDue := false // something has failed, and onRecovery has not succeeded since
	wasUnhealthy := false  // the server has counted as unhealthy since that failure
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-h.pollNow: // An informer's request has failed, so onRecovery is due even if the poll succeeds.
			recoveryIsDue = true
		}
		err := checkReady(ctx, client)
		if ctx.Err() != nil {
			return
		}
		succeeded := h.recordPoll(err)
		if !succeeded {
			h.onPollFailure()
			recoveryIsDue = true
			wasUnhealthy = wasUnhealthy || !h.currentHealth().Healthy
		} else if recoveryIsDue {
			recovered := h.onRecovery(ctx, wasUnhealthy)
			if recovered {
				recoveryIsDue, wasUnhealthy = false, false
			}
		}
		wait := pollInterval
		if recoveryIsDue {
			wait = retryInterval
		}
		timer.Reset(wait)
		// Drop a pending trigger, because this poll has covered it.
		select {
		case <-h.pollNow:
		default:
		}
	}
}

func checkReady(ctx context.Context, client rest.Interface) error {
	return askReady(ctx, client, pollTimeout)
}

// checkReadyPatiently is for a caller that must know whether to believe another answer, which a slow server can give too.
func checkReadyPatiently(ctx context.Context, client rest.Interface) error {
	return askReady(ctx, client, optionalKindTimeout)
}

func askReady(ctx context.Context, client rest.Interface, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := client.Get().AbsPath(readyPath).Do(ctx).Error()
	if apierrors.IsForbidden(err) {
		// The server is up and accepts our credentials; only /readyz is forbidden.
		return nil
	}
	return err
}

func (h *healthMonitor) recordPoll(err error) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.unauthorized = apierrors.IsUnauthorized(err)
	h.unknownCA = isUnknownCA(err)
	h.pluginHangs = errors.As(err, new(pluginHangsError))
	if err == nil {
		h.failures = 0
		h.lastError = ""
		if !h.healthy {
			h.healthy = true
			h.since = time.Now()
			h.log.Info("the API server answers")
		}
		return true
	}
	h.failures++
	h.recordFault("the API server does not answer")
	isFirstFailure := h.lastError == ""
	h.lastError = h.describeError(err)
	switch {
	case h.healthy && h.failures >= failuresToReport:
		h.healthy = false
		h.since = time.Now()
		h.log.Warn("the API server cannot be used: what was read last stays", "err", h.lastError)
	case !h.healthy && isFirstFailure: // The monitor starts as unhealthy, and its very first poll has failed.
		h.log.Warn("the API server cannot be used: retrying", "err", h.lastError)
	}
	return false
}

func (h *healthMonitor) describeError(err error) string {
	var timeoutErr interface{ Timeout() bool }
	switch {
	case apierrors.IsUnauthorized(err):
		return "it refuses our credentials (401): renew the token or certificate in " + h.kubeconfigPath
	case isUnknownCA(err):
		return "x509: certificate signed by unknown authority; if the cluster was rebuilt or has a new CA, replace " + h.kubeconfigPath
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &timeoutErr) && timeoutErr.Timeout():
		return "no answer in time"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused"
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok {
		return fmt.Sprintf("its name %s does not resolve: %s", dns.Name, dns.Err)
	}
	text := err.Error()
	// Cut off the request's URL, so that the message stays the same from one attempt to the next.
	const endOfURL = readyPath + `": `
	if _, cause, found := strings.CutLast(text, endOfURL); found {
		return cause
	}
	return text
}

func isUnknownCA(err error) bool { return errors.As(err, new(x509.UnknownAuthorityError)) }

func (h *healthMonitor) isUnauthorized() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.unauthorized
}

func (h *healthMonitor) waitsForPlugin() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.pluginHangs
}

func (h *healthMonitor) wrap(next http.RoundTripper) http.RoundTripper { return &observer{h, next} }

type observer struct {
	health *healthMonitor
	next   http.RoundTripper
}

func (o *observer) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := o.next.RoundTrip(request)
	if err == nil {
		o.health.outages.observe(request, response)
	}
	isPoll := request.URL.Path == readyPath // healthMonitor.run evaluates these itself
	isOptional := request.Context().Value(optionalRequest{}) != nil
	if isPoll || isOptional {
		if err == nil {
			o.health.recordContact()
		}
		return response, err
	}
	canceled := func() bool { return request.Context().Err() != nil }
	if err != nil {
		if !canceled() {
			o.health.recordFault("a request to the API server failed")
			o.health.requestPoll()
		}
		return response, err
	}
	o.health.recordResponse(request, response.StatusCode)
	if response.Body != nil {
		response.Body = &observedBody{ReadCloser: response.Body, health: o.health, canceled: canceled}
	}
	return response, nil
}

// WrappedRoundTripper lets client-go find the transport, to close its connections.
func (o *observer) WrappedRoundTripper() http.RoundTripper { return o.next }

// observedBody reports a watch stream that breaks off, which is the first sign that the API server is going down.
type observedBody struct {
	io.ReadCloser
	health   *healthMonitor
	canceled func() bool // reports whether we canceled the request ourselves
}

func (b *observedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	if !errors.Is(err, context.Canceled) && !b.canceled() {
		b.health.recordFault("a watch broke off")
		b.health.requestPoll()
	}
	return n, err
}

func (h *healthMonitor) requestPoll() { wakeup.Send(h.pollNow) }

func (h *healthMonitor) recordContact() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastContact = time.Now()
}

func (h *healthMonitor) recordResponse(request *http.Request, status int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastContact = time.Now()
	if isFaultStatus(status) {
		h.recordFault(fmt.Sprintf("the API server answered with status %d", status))
	}
	if status == http.StatusUnauthorized {
		h.requestPoll()
		return
	}
	read, isListOrWatch := parseResourceRead(request)
	isExpectedDenial := status == http.StatusForbidden && request.Context().Value(refusalExpected{}) != nil
	if !isListOrWatch || isExpectedDenial {
		return
	}
	if succeeded := status < http.StatusMultipleChoices; succeeded {
		// After the initial lists, an informer lists again only if it has lost its watch. So even this success is a sign of a fault.
		if h.initialListsDone.Load() && isFullList(request, read) {
			h.recordFault("the " + read.resource + " were listed again")
		}
		h.clearForbidden(read)
		return
	}
	if isNewDenial := status == http.StatusForbidden && h.forbidden[read] == ""; isNewDenial {
		h.forbidden[read] = read.advice()
		h.log.Warn("the API server refuses a read", "verb", read.verb, "resource", read.resource, "group", read.group,
			"namespace", read.namespace, "advice", read.advice())
	}
}

// isFullList reports whether a request fetches all objects of a resource. Requests for a single name do not count, because new ones
// start during normal operation.
func isFullList(request *http.Request, r resourceRead) bool {
	query := request.URL.Query()
	if strings.Contains(query.Get("fieldSelector"), "metadata.name=") {
		return false
	}
	return r.verb == "list" || query.Get("sendInitialEvents") == "true" // the latter is a watch that begins with all objects
}

// isFaultStatus reports whether a status code suggests that later data may be unreliable: a server error, rejected credentials,
// throttling, or an expired watch (410).
func isFaultStatus(status int) bool {
	return status >= http.StatusInternalServerError || status == http.StatusUnauthorized ||
		status == http.StatusTooManyRequests || status == http.StatusGone
}

// A successful watch also clears the list of the same resource, because a watch either follows a successful list or replaces it (KEP-3157).
func (h *healthMonitor) clearForbidden(succeeded resourceRead) {
	allowed := []resourceRead{succeeded}
	if succeeded.verb == "watch" {
		list := succeeded
		list.verb = "list"
		allowed = append(allowed, list)
	}
	for _, read := range allowed {
		if h.forbidden[read] != "" {
			delete(h.forbidden, read)
			h.log.Info("the API server allows the read now", "verb", read.verb, "resource", read.resource, "group", read.group,
				"namespace", read.namespace)
		}
	}
}

type resourceRead struct {
	verb, group, resource, namespace string
}

// parseResourceRead parses an informer's request, whose path is /api/v1/[namespaces/NS/]RESOURCE or
// /apis/GROUP/VERSION/[namespaces/NS/]RESOURCE.
func parseResourceRead(request *http.Request) (resourceRead, bool) {
	// A list with the page size probeLimit does not come from an informer. headgate sends it only to learn the current resourceVersion.
	if request.Method != http.MethodGet || request.URL.Query().Get("limit") == strconv.Itoa(probeLimit) {
		return resourceRead{}, false
	}
	group, segments := cutAPIPrefix(request.URL.Path)
	r := resourceRead{verb: "list", group: group}
	if watch := request.URL.Query().Get("watch"); watch == "true" || watch == "1" {
		r.verb = "watch"
	}
	switch {
	case len(segments) == 1:
		r.resource = segments[0]
	case len(segments) == 3 && segments[0] == "namespaces":
		r.namespace, r.resource = segments[1], segments[2]
	default:
		return resourceRead{}, false
	}
	return r, true
}

// Anything before /apis or /api is ignored, because a proxy in front of the server may add segments there.
func cutAPIPrefix(path string) (group string, remaining []string) {
	segments := strings.Split(strings.Trim(path, "/"), "/")
	if at := slices.Index(segments, "apis"); at >= 0 {
		const prefixLength = 3 // apis/GROUP/VERSION
		if len(segments) < at+prefixLength {
			return "", nil
		}
		return segments[at+1], segments[at+prefixLength:]
	}
	const corePrefixLength = 2 // api/v1
	if at := slices.Index(segments, "api"); at >= 0 && len(segments) >= at+corePrefixLength {
		return "", segments[at+corePrefixLength:]
	}
	return "", nil
}

func (r resourceRead) advice() string {
	where := ""
	if r.namespace != "" {
		where = " in namespace " + r.namespace
	}
	return fmt.Sprintf("may not %s %s%s: run headgate bootstrap with your usual flags, which adds "+
		"{apiGroups: [%q], resources: [%s], verbs: [list, watch]}", r.verb, r.resource, where, r.group, r.resource)
}
