package host

import (
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/cmd/headgate/cli"
	"headgate/ops/backends"
	"headgate/ops/gateways"
	"headgate/ops/services"
)

// completionTimeout keeps a hung daemon from freezing the shell.
const completionTimeout = 3 * time.Second

func limitTime(cmd *cobra.Command) context.CancelFunc {
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	cmd.SetContext(ctx)
	return cancel
}

func fetchForCompletion[T any](cmd *cobra.Command, path string) T {
	defer limitTime(cmd)()
	response, _ := callAPI[T](cmd, admin.Request{Path: path})
	return response
}

// searchForCompletion returns all items that contain the typed text, or none if the time runs out. From a part of them, the shell would
// complete a name that only seems unique.
func searchForCompletion[T any](cmd *cobra.Command, path, typed string) []T {
	defer limitTime(cmd)()
	matches, _ := fetchMatches[T](cmd, path, url.Values{"q": {typed}})
	return matches.Items
}

// routeHost is the part of a routes.Route that completion needs.
type routeHost struct {
	Host string `json:"host"`
	TLS  bool   `json:"tls"`
}

func hostnames(cmd *cobra.Command, typed string) (names []string) {
	for _, route := range searchForCompletion[routeHost](cmd, "/routes", typed) {
		names = append(names, route.Host)
	}
	return names
}

// routeURLs leaves out the paths, because a tenant chooses them and they would land on an administrator's command line.
func routeURLs(cmd *cobra.Command, typed string) (urls []string) {
	_, typedHost, _ := strings.Cut(strings.TrimSuffix(typed, "/"), "://")
	for _, route := range searchForCompletion[routeHost](cmd, "/routes", typedHost) {
		scheme := "http://"
		if route.TLS {
			scheme = "https://"
		}
		if host := route.Host; host != "" && !strings.HasPrefix(host, "*") {
			urls = append(urls, scheme+host+"/")
		}
	}
	return urls
}

func upstreamNames(cmd *cobra.Command, typed string) (names []string) {
	for _, upstream := range searchForCompletion[backends.Upstream](cmd, "/upstreams", typed) {
		names = append(names, upstream.Upstream)
	}
	return names
}

func serviceNames(cmd *cobra.Command, _ string) (names []string) {
	for _, service := range fetchForCompletion[services.List](cmd, "/services").Services {
		names = append(names, service.FullName())
	}
	return names
}

func gatewayNames(cmd *cobra.Command, _ string) (names []string) {
	for _, gateway := range fetchForCompletion[gateways.List](cmd, "/gateways").Gateways {
		names = append(names, gateway.Name)
	}
	return names
}

func clusterNames(cmd *cobra.Command, _ string) (names []string) {
	for _, cluster := range fetchForCompletion[admin.Status](cmd, "/status").Clusters {
		names = append(names, cluster.Name)
	}
	return names
}

func vipNames(cmd *cobra.Command, _ string) (names []string) {
	for _, vip := range fetchForCompletion[vipclient.Status](cmd, "/vips").VIPs {
		names = append(names, vip.Name)
	}
	return names
}

func memberNames(cmd *cobra.Command, _ string) []string {
	status := fetchForCompletion[vipclient.Status](cmd, "/vips")
	names := []string{string(status.Host)}
	for _, member := range status.Members {
		names = append(names, string(member.Host))
	}
	return names
}

func itemNames(path string) cli.Lister {
	type item struct {
		Name string `json:"name"`
	}
	return func(cmd *cobra.Command, typed string) (names []string) {
		for _, found := range searchForCompletion[item](cmd, path, typed) {
			names = append(names, found.Name)
		}
		return names
	}
}
