package conditions

import (
	"fmt"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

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
	slow := (&backend.Backend{Handler: func(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) }}).Start(t)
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
