package longrequests_test

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// largeBody fits into no socket buffer of a request that is not being read, and into the default limit of 1 MiB.
const largeBody = 900 << 10

// The routes read a waiting request's body in different locations.
var uploadRoutes = map[string]struct{ ingress, service string }{
	"the default settings": {},
	"cancel-abandoned":     {service: `, headgate.io/cancel-abandoned: "true"`},
	"its own size limit":   {ingress: "nginx.ingress.kubernetes.io/proxy-body-size: 3m"},
	"filters":              {ingress: `nginx.ingress.kubernetes.io/limit-connections: "3"`},
}

// busySite has a pod that holds one request, and a queue with two places.
func busySite(t *testing.T, g *product.Gateway, ingressAnnotations, serviceAnnotations string) (*site, *pod) {
	s := newSite(t, g)
	s.ingressAnnotations = ingressAnnotations
	p := s.startPod("busy")
	s.apply(shortQueue(2)+serviceAnnotations, p)
	s.begin(1, s.ingressURL()+"/hold")
	s.awaitHeld(p, 1)
	return s, p
}

func (s *site) post(body io.Reader) pending {
	return s.beginWith(s.HTTPClient(), 1, httpclient.Request{Method: http.MethodPost, URL: s.ingressURL() + "/upload", BodyReader: body})
}

func sized(size int) io.Reader   { return strings.NewReader(strings.Repeat("x", size)) }
func chunked(size int) io.Reader { return io.MultiReader(sized(size)) }

// beginUpload sends a part of a body, and the rest once the result is closed.
func (s *site) beginUpload() (pending, io.Closer) {
	rest, end := io.Pipe()
	s.t.Cleanup(func() { _ = end.Close() })
	return s.post(io.MultiReader(sized(largeBody), rest)), end
}

func TestLargeBodiesInTheQueue(t *testing.T) {
	t.Parallel()
	for name, route := range uploadRoutes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, p := busySite(t, shared.Get(t), route.ingress, route.service)
			first, second := s.post(sized(largeBody)), s.post(chunked(largeBody))
			s.awaitQueued(2)
			first.leave()
			second.leave()
			s.awaitQueued(0)
			s.awaitCount("ended requests", 2, func() int { return s.metric("requests_total", `namespace="`+s.name+`"`) })

			s.post(sized(5 << 20))
			s.post(chunked(5 << 20))
			s.awaitCount("rejected bodies", 2, func() int { return s.failures("body-too-large") })

			size := largeBody
			if strings.Contains(route.ingress, "proxy-body-size") {
				size = 2 << 20
			}
			first, second = s.post(sized(size)), s.post(chunked(size))
			s.awaitQueued(2)
			p.release()
			s.expectAll(first, http.StatusOK)
			s.expectAll(second, http.StatusOK)
			for _, request := range p.Requests()[1:] {
				if request.Method == http.MethodPost && request.BodyBytes != int64(size) {
					t.Errorf("the pod got a body of %d bytes, want %d", request.BodyBytes, size)
				}
			}
		})
	}
}

func TestUnfinishedUploadsFillTheQueueButBlockNoPod(t *testing.T) {
	t.Parallel()
	s, p := busySite(t, shared.Get(t), "", "")
	first, endFirst := s.beginUpload()
	second, _ := s.beginUpload()
	s.awaitQueued(2)
	s.expect(http.StatusServiceUnavailable, s.ingressURL())
	p.release()
	product.Eventually(t, func() error { return s.get(s.ingressURL()).Expect(http.StatusOK) })
	s.awaitQueued(2)
	second.leave()
	product.Must(t, endFirst.Close())
	s.expectAll(first, http.StatusOK)
	s.awaitQueued(0)
}

func TestAnUploadThatOutlastsTheQueueTimeoutFreesItsPlaceAndIsServed(t *testing.T) {
	t.Parallel()
	// Other tests reload the shared gateway, and an old worker has no timer that would free the place.
	s, p := busySite(t, startGateway(t, ""), "", "")
	s.apply(strings.Replace(shortQueue(1), "10m", "5s", 1), p)
	upload, end := s.beginUpload()
	s.awaitQueued(1)
	s.awaitQueued(0)
	p.release()
	s.awaitHeld(p, 0)
	product.Must(t, end.Close())
	s.expectAll(upload, http.StatusOK)
	s.expect(http.StatusOK, s.ingressURL()) // The upload has also freed the only place at the pod.
}

func TestAKilledWorkerLeavesNoBodyFile(t *testing.T) {
	t.Parallel()
	s, p := busySite(t, startGateway(t, ""), "", "")
	s.SkipErrorLogCheck = true
	folder := filepath.Join(s.Dir, "state", "bodies", "client_body")
	files := func() int {
		entries, err := os.ReadDir(folder)
		product.Must(t, err)
		return len(entries)
	}
	s.beginUpload()
	s.post(sized(largeBody))
	s.awaitCount("files", 2, files)
	inUse, err := os.Create(filepath.Join(folder, "0000000000"))
	product.Must(t, err)
	defer func() { _ = inUse.Close() }()
	info, err := os.Stat(folder)
	product.Must(t, err)
	owner, _ := info.Sys().(*syscall.Stat_t)
	product.Must(t, inUse.Chown(int(owner.Uid), -1))

	for _, pid := range product.Children(t, s.Status(t).Proxy.MasterPID) {
		product.Must(t, syscall.Kill(pid, syscall.SIGKILL))
	}
	s.awaitCount("files", 1, files)
	if _, err := os.Stat(inUse.Name()); err != nil {
		t.Errorf("a file that is still open was removed: %v", err)
	}
	p.release()
}
