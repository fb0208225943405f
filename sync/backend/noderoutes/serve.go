package noderoutes

import (
	"context"
	"net/http"
	"strconv"
	"time"
)

const (
	// Path is where the socket of the VIP process serves a Keeper.
	Path = "/v1/routes"

	// versionHeader identifies an answer. A GET with ?after=VERSION waits for another one, for pollLimit at most.
	versionHeader = "X-Headgate-Version"
	// inheritedHeader is "true" until the process has received a desired state.
	inheritedHeader = "X-Headgate-Inherited"
	pollLimit       = 10 * time.Second
)

// ServeHTTP answers with what is observed. A PUT first replaces what is desired, and waits until that is applied.
func (k *Keeper) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var number uint64
	switch r.Method {
	case http.MethodGet:
	case http.MethodPut:
		d, err := readDesired(r.Body, k.config.Rest)
		if err != nil {
			http.Error(w, "invalid list of routes: "+err.Error(), http.StatusBadRequest)
			return
		}
		number = k.set(d)
	default:
		http.Error(w, "use GET or PUT", http.StatusMethodNotAllowed)
		return
	}
	if !k.await(r.Context(), number, r.URL.Query().Get("after")) {
		http.Error(w, "it is stopping, or cannot read the kernel's routes", http.StatusServiceUnavailable)
		return
	}
	k.mu.Lock()
	observed := k.observed
	w.Header().Set(versionHeader, k.version)
	w.Header().Set(inheritedHeader, strconv.FormatBool(k.received == 0))
	k.mu.Unlock()
	w.Header().Set("Content-Type", "application/jsonl")
	_ = writeObserved(w, observed, k.config.Rest) // the client has left
}

// await waits until the desired state of that number is applied and the version is not known. It reports whether there is an answer.
func (k *Keeper) await(ctx context.Context, number uint64, known string) bool {
	ctx, cancel := context.WithTimeout(ctx, pollLimit)
	defer cancel()
	for {
		k.mu.Lock()
		k.contact = time.Now()
		passed := k.observed.Routes != nil
		news := k.news
		ready := passed && k.applied >= number && k.version != known
		k.mu.Unlock()
		if ready {
			return true
		}
		select {
		case <-news:
		case <-ctx.Done():
			return passed
		case <-k.ended:
			return false
		}
	}
}
