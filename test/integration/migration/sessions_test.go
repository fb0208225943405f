package migration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func TestABrowserKeepsItsPodAcrossPaths(t *testing.T) {
	const input = `
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: notebook}, spec: {virtualhost: {fqdn: notebook.test}, routes: [
  {services: [{name: app, port: 80}], loadBalancerPolicy: {strategy: Cookie}},
  {conditions: [{prefix: /socket}], services: [{name: app, port: 80}], loadBalancerPolicy: {strategy: Cookie}},
  {conditions: [{prefix: /other}], services: [{name: other, port: 80}], loadBalancerPolicy: {strategy: Cookie}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: board}, spec: {entryPoints: [web], routes: [
  {match: 'Host("board.test")', services: [{name: app, port: 80, sticky: {cookie: {name: pod}}}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: board-socket}, spec: {entryPoints: [web], routes: [
  {match: 'Host("board.test") && PathPrefix("/socket")', services: [{name: app, port: 80, sticky: {cookie: {name: pod}}}]}]}}
`
	c := &conversionCase{namespace: "sessions", gateways: map[string]string{}, settings: "{}"}
	c.buildManifests(t, convertManifests(t, c.namespace, []byte(input)), "127.1.201.")
	for i, service := range []string{"app", "other"} {
		var pods []string
		for n := 1; n <= 3; n++ {
			pods = append(pods, startPod(t, fmt.Sprintf("127.1.202.%d:8080", 10*i+n), fmt.Sprint(service, n)))
		}
		c.objects += "---\n" + product.Service{Name: service, Namespace: c.namespace}.At(pods...)
	}
	serveCases(t, []*conversionCase{c})
	for range 20 {
		cookies := map[string]string{}
		podOf := func(gateway, url string) string {
			var header []string
			for name, value := range cookies {
				header = append(header, name+"="+value)
			}
			response := httpclient.Client{HTTP: c.gateways[gateway]}.Get(t.Context(), url, "Cookie: "+strings.Join(header, "; "))
			if response.Status != http.StatusOK {
				t.Fatalf("%s: status %d, %v", url, response.Status, response.Err)
			}
			for _, cookie := range (&http.Response{Header: response.Header}).Cookies() {
				cookies[cookie.Name] = cookie.Value
			}
			return strings.Fields(response.Body)[0]
		}
		page := podOf("contour", "http://notebook.test/")
		podOf("contour", "http://notebook.test/other")
		if socket := podOf("contour", "http://notebook.test/socket"); socket != page {
			t.Errorf("the page has reached %s, and its socket %s", page, socket)
		}
		// Two objects cannot share a session, but they must not overwrite each other's.
		page = podOf("traefik", "http://board.test/")
		podOf("traefik", "http://board.test/socket")
		if again := podOf("traefik", "http://board.test/"); again != page {
			t.Errorf("the page has moved from %s to %s", page, again)
		}
	}
}
