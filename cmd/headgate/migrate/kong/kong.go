// Package kong converts the plugins, consumers and annotations of the Kong Ingress Controller. It is pure.
package kong

import (
	"strings"

	"headgate/cmd/headgate/migrate/frame"
	"headgate/cmd/headgate/migrate/ingresses"
)

const (
	group, prefix = "configuration.konghq.com", "konghq.com/"
	usualClass    = "kong"

	kindPlugin, kindClusterPlugin, kindConsumer = "KongPlugin", "KongClusterPlugin", "KongConsumer"
)

// Product describes the controller.
func Product() frame.Product {
	return frame.Product{
		Name: "Kong", Command: "kong",
		Kinds: []frame.Kind{
			{Group: group, Kind: kindPlugin, Resource: "kongplugins"},
			{Group: group, Kind: kindClusterPlugin, Resource: "kongclusterplugins", Cluster: true},
			{Group: group, Kind: kindConsumer, Resource: "kongconsumers"},
			{Group: group, Kind: "TCPIngress", Resource: "tcpingresses", Routes: true},
			{Group: group, Kind: "UDPIngress", Resource: "udpingresses", Routes: true},
		},
		Controllers: []string{"ingress-controllers.konghq.com/", prefix}, Classes: []string{usualClass},
		Images: []string{"kong/kubernetes-ingress-controller"}, Charts: []string{"kong"},
		Annotations: []string{prefix, "plugins.konghq.com", group},
		Tunes:       []string{prefix + "connect-timeout", prefix + "upstream-policy", prefix + "response-buffering", prefix + "path-handling", prefix + "tags"},
		Convert:     convert, Table: table(),
	}
}

// converter is the work on all installations of Kong.
type converter struct {
	*frame.Conversion
	// attached has the plugins that a route or a Service names.
	attached map[*frame.Object]bool
	// consumers are by class, and are read when a route needs them.
	consumers map[string][]*consumer
}

func convert(conversion *frame.Conversion) {
	c := &converter{Conversion: conversion, attached: map[*frame.Object]bool{}, consumers: map[string][]*consumer{}}
	for _, g := range c.Gateways() {
		for _, name := range []string{"gateway-unmanaged", "publish-service"} { // the controller's own records
			g.Source.Annotation(prefix + name).Text()
		}
	}
	for _, o := range c.Ingresses() {
		ingresses.Convert(c.Conversion, o, matchIngress)
	}
	routes, owners := c.Routes(), c.Objects("Service")
	for _, r := range routes {
		owners = append(owners, r.Source)
	}
	for _, o := range owners {
		for _, plugin := range c.pluginsOf(o) {
			c.attached[plugin] = true
		}
	}
	var rules []*rule
	for _, r := range routes {
		rules = append(rules, c.convertRules(r)...)
	}
	c.keepPrecedence(rules)
	shareTLS(routes)
	for _, r := range routes {
		c.limitProtocols(r)
	}
}

// list splits an annotation at its commas.
func list(text string) []string { return strings.Fields(strings.ReplaceAll(text, ",", " ")) }

func table() []frame.Row {
	return []frame.Row{
		{From: "`plugins` on Ingresses, routes and Services; `ExtensionRef` filters; global KongClusterPlugins", To: "an EdgePolicy and filters for each rule", Note: "Of each type the most specific plugin counts. One that is missing or unknown, or has `configFrom`, closes"},
		{From: "`key-auth`, `basic-auth`, KongConsumer", To: "`authenticate`, with a Secret in the namespace of `--gateway`", Note: "Keys in the query are not read. Passwords need `--with-secrets`. A consumer with a Secret that the input lacks is left out. `anonymous`, `consumerGroups` and both plugins on one route close"},
		{From: "`acl`, `ip-restriction`", To: "`allow`, `clients`", Note: "Groups become the names of their consumers"},
		{From: "`rate-limiting`", To: "`limits`", Note: "A consumer's own limit applies beside that of the route. A consumer's plugin that may restrict access closes"},
		{From: "`cors`, `redirect`, `request-transformer`, `response-transformer`", To: "filters", Note: "Only headers are transformed. Templates, `rename`, and changes of the query or the body close"},
		{From: "`request-termination`, `request-size-limiting`, `proxy-cache`", To: "`respond`, `proxy`, `cache`"},
		{From: "plugins for logs, metrics, traces and request IDs", To: "listed"},
		{From: "`jwt`, `openid-connect` and all other plugins", To: "closed"},
		{From: "paths, `regex-prefix`, `methods`, `headers.*`, `host-aliases` of Ingresses", To: "matches, host names", Note: "`regex-priority`, `snis`, `rewrite` and `override` close"},
		{From: "`strip-path`, `path`, `preserve-host`, `host-header`", To: "`URLRewrite`", Note: "Rewriting the path of a regular expression closes"},
		{From: "`protocols`, `https-redirect-status-code`", To: "listeners, and a redirect or 426"},
		{From: "`protocol`, `read-timeout`, `write-timeout`, `retries`, `request-buffering`", To: "`appProtocol`, `proxy`, `retry`", Note: "The Services of one rule must have the same annotations"},
		{From: "TCPIngress, UDPIngress, `upstream-policy`, `connect-timeout`", To: "listed"},
	}
}
