package acme

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/internal/hostca"
	"headgate/internal/retry"
	"headgate/internal/textfile"
	"headgate/internal/wakeup"
)

const (
	// requestTimeout allows for step-ca, which validates a name before it responds, and waits up to 30 s for that name's server.
	requestTimeout = 45 * time.Second
	// orderPollPeriod is how often the CA is asked about each open order, unless it sends Retry-After.
	orderPollPeriod = 500 * time.Millisecond
	// maxPollPeriod overrides a longer Retry-After. ZeroSSL asks for a day, even if the authorization is valid seconds later.
	maxPollPeriod = 30 * time.Second
	// probePeriod is the time between two availability checks of a working CA. After a failure, the check is retried with a backoff from
	// 1 s to maxProbeBackoff.
	probePeriod     = time.Hour
	maxProbeBackoff = 5 * time.Minute
	// toleratedSkew is how far this host's clock may be from the CA's before that is reported.
	toleratedSkew = 5 * time.Minute
)

// authority is the client of the certificate authority (CA). It regularly probes the CA with a request, to learn whether the CA is
// available and what time its clock shows. Expiry is computed with the CA's clock, so that a jump of this host's clock does not trigger
// renewals.
type authority struct {
	*acme.Client
	hostClock func() time.Time
	probeNow  chan struct{}

	transport *http.Transport
	// rootsLoaded is set once the transport trusts acme.caFile. No request may be sent before that.
	rootsLoaded atomic.Bool

	mu             sync.Mutex // guards the next three fields
	unavailableErr error      // why the CA cannot be used; nil if it can
	caTime         time.Time  // the CA's time at the last successful probe
	caTimeReadAt   time.Time  // this host's monotonic time at that probe

	accountMu sync.Mutex // guards account, so that only one order at a time looks it up or registers it
	account   acme.Account
}

func newAuthority(cfg Config) *authority {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.MaxIdleConnsPerHost = maxStartingOrders // one connection for each order that may start at the same time
	client := &acme.Client{
		Directory:    cfg.Directory(),
		UserAgent:    cfg.UserAgent,
		HTTPClient:   &http.Client{Transport: observingTransport{&hostca.Transport{Base: transport}}, Timeout: requestTimeout},
		PollInterval: orderPollPeriod,
		Logger:       slog.New(debugOnly{cfg.Log.Handler()}),
	}
	return &authority{Client: client, transport: transport, hostClock: cfg.Now, probeNow: make(chan struct{}, 1), unavailableErr: errStarting}
}

// While loadRoots fails, all orders wait.
func (a *authority) loadRoots(caFile string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if caFile != "" {
		roots, err := ReadRoots(caFile)
		if err != nil {
			a.unavailableErr = fmt.Errorf("acme.caFile: %w; save the CA's root certificate there in PEM format", err)
			return a.unavailableErr
		}
		a.transport.TLSClientConfig = &tls.Config{RootCAs: roots}
	}
	a.unavailableErr = errStarting // orders still wait for the first successful probe
	a.rootsLoaded.Store(true)
	return nil
}

// ReadRoots reads the PEM file of root certificates that the setting acme.caFile names.
func ReadRoots(path string) (*x509.CertPool, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	text, err = textfile.PEM(text)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s has no certificate", path)
	}
	return roots, nil
}

// now returns the CA's time, or this host's time until the first successful probe.
func (a *authority) now() time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.caTimeReadAt.IsZero() {
		return a.hostClock().UTC().Round(0) // Round(0) drops the monotonic clock reading
	}
	return a.caTime.Add(time.Since(a.caTimeReadAt))
}

func (a *authority) availabilityError() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.unavailableErr
}

func (a *authority) suspendUntilProbed() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.unavailableErr = cmp.Or(a.unavailableErr, errStarting)
	wakeup.Send(a.probeNow)
}

func (a *authority) monitor(ctx context.Context, changed func()) {
	defer a.HTTPClient.CloseIdleConnections()
	backoff := retry.Backoff{Initial: time.Second, Max: maxProbeBackoff}
	wait := backoff.Initial
	for {
		probeCtx, hints := withRetryHints(ctx)
		caTime, err := a.probe(probeCtx)
		a.mu.Lock()
		a.unavailableErr = err
		if err == nil {
			a.caTime = caTime
			a.caTimeReadAt = time.Now()
		}
		a.mu.Unlock()
		changed()
		if err == nil {
			wait = backoff.Initial
			retry.SleepOrWake(ctx, probePeriod, a.probeNow)
		} else {
			retry.Sleep(ctx, max(wait, hints.retryDelay()))
			wait = backoff.Next(wait)
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// probe prefers this host's time if the two clocks agree within 2 s, because the CA's Date header is only precise to a second.
func (a *authority) probe(ctx context.Context) (time.Time, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, a.Directory, nil)
	if err != nil {
		return time.Time{}, fmt.Errorf("acme.ca: %w", err)
	}
	request.Header.Set("User-Agent", a.UserAgent)
	response, err := a.HTTPClient.Do(request)
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
		return time.Time{}, fmt.Errorf("the certificate of the CA %s is not trusted; set acme.caFile to a file with its root certificate",
			a.Directory)
	} else if err != nil {
		return time.Time{}, fmt.Errorf("the CA %s does not answer: %w", a.Directory, innermost(err))
	}
	_ = response.Body.Close() // only the headers are needed
	if response.StatusCode != http.StatusOK {
		return time.Time{}, fmt.Errorf("the CA %s answers with status %d", a.Directory, response.StatusCode)
	}
	caTime, err := http.ParseTime(response.Header.Get("Date"))
	hostTime := a.hostClock().UTC().Round(0)
	clocksAgree := hostTime.Sub(caTime).Abs() < 2*time.Second
	if err != nil || clocksAgree {
		return hostTime, nil //nolint:nilerr // a missing Date header is not a failure
	}
	return caTime, nil
}

// innermost drops details which change with each attempt, such as the local port.
func innermost(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}

// retryHints holds details of the CA's responses that the errors of the acmez library lack: the last Retry-After, and whether the last
// response had a 5xx status.
type retryHints struct {
	retryAfter  atomic.Int64 // a time.Duration
	serverError atomic.Bool
	// overriddenPoll is the time.Duration that the last successful response asked for, if that exceeded maxPollPeriod.
	overriddenPoll atomic.Int64
}

func (h *retryHints) retryDelay() time.Duration { return time.Duration(h.retryAfter.Load()) }

type retryHintsKey struct{}

func withRetryHints(ctx context.Context) (context.Context, *retryHints) {
	hints := new(retryHints)
	return context.WithValue(ctx, retryHintsKey{}, hints), hints
}

type observingTransport struct{ *hostca.Transport }

func (t observingTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.Transport.RoundTrip(request)
	if err != nil {
		return response, err
	}
	if watch, ok := request.Context().Value(stallWatchKey{}).(*stallWatch); ok {
		watch.inspect(response)
	}
	if hints, ok := request.Context().Value(retryHintsKey{}).(*retryHints); ok {
		hints.record(response)
		// Renewal information is fetched with GET, and its long Retry-After is meant.
		if request.Method == http.MethodPost && response.StatusCode < http.StatusBadRequest {
			hints.limitPollPeriod(response.Header)
		}
	}
	return response, nil
}

func (h *retryHints) record(response *http.Response) {
	h.serverError.Store(response.StatusCode >= http.StatusInternalServerError)
	if response.StatusCode < http.StatusBadRequest {
		return // In a successful response, Retry-After only says when to poll an order again.
	}
	if delay := parseRetryAfter(response.Header); delay > 0 {
		h.retryAfter.Store(int64(delay))
	}
}

// limitPollPeriod changes the header, because acmez would wait for any length of time.
func (h *retryHints) limitPollPeriod(header http.Header) {
	h.overriddenPoll.Store(0)
	if delay := parseRetryAfter(header); delay > maxPollPeriod {
		h.overriddenPoll.Store(int64(delay))
		header.Set("Retry-After", strconv.Itoa(int(maxPollPeriod.Seconds())))
	}
}

func parseRetryAfter(header http.Header) time.Duration {
	value := header.Get("Retry-After")
	seconds, _ := strconv.ParseFloat(value, 64)
	if until, err := http.ParseTime(value); err == nil {
		caTime, _ := http.ParseTime(header.Get("Date")) // Measure against the CA's own clock, if it is known.
		seconds = until.Sub(cmp.Or(caTime, time.Now())).Seconds()
	}
	if seconds > 0 {
		return time.Duration(min(seconds, (7*24*time.Hour).Seconds())) * time.Second
	}
	return 0
}
