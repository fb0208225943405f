package kubewatch

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// alreadySynced is a cache.DoneChecker for an informer whose initial list is complete.
type alreadySynced struct{}

func (alreadySynced) Name() string { return "list" }

func (alreadySynced) Done() <-chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}

// After a connection failure, detectRewind compares the informer's last resourceVersion with the API server's. A lower version means
// that etcd was restored, and must request a new session with the reason rewind. Otherwise only a long outage requests one.
func TestDetectRewind(t *testing.T) {
	forbidden := apierrors.NewForbidden(schema.GroupResource{Resource: "secrets"}, "", nil)
	const noRenewal = renewalReason(-1)
	for _, c := range []struct {
		name                           string
		informerVersion, serverVersion string
		err                            error // the error from fetching the server's version
		outage                         bool
		wantDone                       bool // whether the check completes, and so need not be repeated
		want                           renewalReason
	}{
		{"a short interruption", "10", "12", nil, false, true, noRenewal},
		{"nothing new", "10", "10", nil, false, true, noRenewal},
		{"an outage", "10", "12", nil, true, true, reconnect},
		{"an older state", "10", "9", nil, false, true, rewind},
		{"compared as numbers", "9", "10", nil, false, true, noRenewal},
		{"an older state after an outage", "1000", "999", nil, true, true, rewind},
		{"versions that cannot be compared", "x", "y", nil, false, true, noRenewal},
		{"nothing seen yet", "", "9", nil, true, true, reconnect},
		{"no right to list", "10", "", forbidden, true, true, reconnect},
		{"no answer", "10", "", errors.New("no answer"), true, false, noRenewal},
	} {
		s := &session{log: slog.New(slog.DiscardHandler), renew: make(chan renewalReason, 1), lists: []requiredInformer{{
			name: "list", done: alreadySynced{},
			seenVersion:   func() string { return c.informerVersion },
			serverVersion: func(context.Context) (string, error) { return c.serverVersion, c.err },
		}}}
		if done := s.detectRewind(t.Context(), c.outage); done != c.wantDone {
			t.Errorf("%s: detectRewind returned %v", c.name, done)
		}
		got := noRenewal
		select {
		case got = <-s.renew:
		default:
		}
		if got != c.want {
			t.Errorf("%s: renewal %d, want %d", c.name, got, c.want)
		}
	}
}
