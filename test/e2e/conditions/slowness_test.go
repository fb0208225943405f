package conditions

import (
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"headgate/internal/health"
	"headgate/test/kit/backend"
	"headgate/test/kit/product"
)

// serviceWithPods returns a Service whose pods are named NAME-0, NAME-1 and so on.
func serviceWithPods(name string, pods ...*backend.Backend) string {
	service := product.Service{Name: name}
	manifests := service.At()
	for i, pod := range pods {
		ip, _, _ := net.SplitHostPort(pod.Address)
		addresses := fmt.Sprintf("addresses: [%q]", ip)
		named := fmt.Sprintf("%s, targetRef: {kind: Pod, name: %s-%d}", addresses, name, i)
		manifests += strings.Replace(service.Slice(fmt.Sprint(name, "-pod-", i), pod.Address), addresses, named, 1)
	}
	return manifests
}

func TestBackendsShowsTheSlowPod(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	slow := (&backend.Backend{Handler: func(http.ResponseWriter, *http.Request) {
		time.Sleep(time.Second) // the latency that the command must show
	}}).Start(t)
	g.Write("service.yaml", serviceWithPods("web", slow))
	g.Settle(t)
	row := regexp.MustCompile(`(?m)^` + slow.Address + ` +web-0 +1 +up +- +[1-9][\d.]*s +0 `)
	product.Eventually(t, func() error {
		g.HTTPClient().Get(t.Context(), "http://shop.test/").Must(t)
		if output := g.Output("backends", "default/web"); !row.MatchString(output) {
			return fmt.Errorf("no row has the pod's name and its latency:\n%s", output)
		}
		return nil
	})
}

// Every fourth request loses its connection. Retries hide that from the clients, so no route fails.
func TestRetriesAcrossServicesSuggestADrain_Integration(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	names := []string{"a", "b", "c"}
	for _, name := range names {
		var requests atomic.Int64
		lossy := func(http.ResponseWriter, *http.Request) {
			if requests.Add(1)%4 == 0 {
				panic(http.ErrAbortHandler)
			}
		}
		pods := []*backend.Backend{(&backend.Backend{Handler: lossy}).Start(t), (&backend.Backend{Handler: lossy}).Start(t)}
		g.Write(name+".yaml", serviceWithPods(name, pods...), strings.Replace(ingress(name, ""), "name: web", "name: "+name, 1))
	}
	g.Settle(t)
	// The condition takes over a minute, which is longer than the usual waits.
	for deadline := time.Now().Add(4 * time.Minute); !g.Status(t).Conditions.Has(health.ManyRetries); {
		time.Sleep(time.Second) // keeps the load low
		if time.Now().After(deadline) {
			t.Fatalf("the retries are not reported:\n%s", g.Output("status"))
		}
		for _, name := range slices.Repeat(names, 4) {
			g.HTTPClient().Get(t.Context(), "http://"+name+".test/").Must(t)
		}
	}
	awaitAttention(t, g, health.ManyRetries, "3 of 3 Services in use")
	mustContain(t, g.Output("status"), "headgate drain")
}
