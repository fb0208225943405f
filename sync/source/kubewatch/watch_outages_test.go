package kubewatch

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestAResourceWithoutAWorkingWatchIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var outages watchOutages
		ready := time.Now()
		expectAfter := func(d time.Duration, want string) {
			t.Helper()
			<-time.After(d)
			if got := strings.Join(outages.describe(ready), ", "); got != want {
				t.Errorf("after %v: got %q, want %q", time.Since(ready), got, want)
			}
		}
		outages.follow(t.Context(), "secrets", func(ctx context.Context) {
			respond := func(query string, status int) io.Closer {
				response := &http.Response{StatusCode: status, Body: http.NoBody}
				outages.observe(httptest.NewRequestWithContext(ctx, http.MethodGet, "/api/v1/secrets"+query, nil), response)
				return response.Body
			}
			expectAfter(watchOutageLimit, "secrets (no answer)")
			watch := respond("?watch=true", http.StatusOK)
			expectAfter(time.Hour, "")

			_ = watch.Close()
			_ = respond("?watch=true", http.StatusTooManyRequests).Close()
			_ = respond("", http.StatusOK).Close()
			expectAfter(watchOutageLimit-time.Second, "")
			expectAfter(time.Second, "secrets (status 429)")
			if got := outages.describe(time.Now()); got != nil {
				t.Errorf("a server that has just become ready is blamed for %q", got)
			}

			watch = respond("?watch=true", http.StatusOK)
			expectAfter(3*time.Second, "secrets (no watch stays open)")
			_ = watch.Close()
			expectAfter(time.Minute, "secrets (no watch stays open)")

			_ = respond("?watch=true", http.StatusForbidden).Close() // is reported as a missing permission
			expectAfter(0, "")
			_ = respond("?watch=true", http.StatusInternalServerError).Close()
		})
		expectAfter(0, "")
	})
}
