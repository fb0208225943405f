package kubewatch

import (
	"log/slog"
	"net/http"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/rest"
)

func TestALostLinkOrAShortPauseChangesNoAPIServer(t *testing.T) {
	inUse, other := netip.MustParseAddrPort("127.0.0.1:6443"), netip.MustParseAddrPort("127.0.0.2:6443")
	var kubeconfigServer netip.AddrPort
	const never = time.Hour
	for name, c := range map[string]struct {
		inUseDelay, otherDelay time.Duration
		want                   netip.AddrPort // zero if the search must fail
	}{
		"this host's link is down":  {inUseDelay: never, otherDelay: never},
		"the server in use pauses":  {inUseDelay: probeTimeout / 2, want: inUse},
		"the server in use is dead": {inUseDelay: never, want: other},
	} {
		synctest.Test(t, func(t *testing.T) {
			delays := map[string]time.Duration{inUse.String(): c.inUseDelay, other.String(): c.otherDelay}
			config := &rest.Config{Host: "https://" + other.String(), Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				select {
				case <-time.After(delays[r.URL.Host]):
					return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
				case <-r.Context().Done():
					return nil, r.Context().Err()
				}
			})}
			got, err := firstReady(t.Context(), config, []netip.AddrPort{inUse, other, kubeconfigServer}, slog.New(slog.DiscardHandler))
			if got != c.want || (err == nil) != c.want.IsValid() {
				t.Errorf("%s: got %v (%v), want %v", name, got, err, c.want)
			}
		})
	}
}
