package episodes

import (
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"strings"

	"headgate/test/kit/testcert"
)

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func changingKeys(ns string) []key {
	return []key{ingressOf(ns, "root"), ingressOf(ns, "admin"), gatewayOf(ns), routeOf(ns), balancerOf(ns), usersOf(ns), policyOf(ns)}
}

func (l *lab) createFirstObjects() {
	l.cluster.Apply(l.t, `{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate},
  spec: {controllerName: headgate.io/ingress}}`)
	l.put(internalClass(), &object{})
	for _, ns := range namespaces() {
		l.cluster.Apply(l.t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+ns+"}")
		certificate, encode := testcert.Issue(nil, ns, "web."+ns+".test"), base64.StdEncoding.EncodeToString
		l.cluster.Apply(l.t, manifest("v1", key{"Secret", ns, "web"}, "", "type: kubernetes.io/tls\ndata: {tls.crt: %s, tls.key: %s}",
			encode(testcert.CertificatePEM(certificate)), encode(testcert.KeyPEM(certificate))))
		for _, app := range []string{"shop", "blog"} {
			l.cluster.Apply(l.t, manifest("v1", key{"Service", ns, app}, "",
				"spec: {ports: [{name: http, port: 80}, {name: https, port: 443}]}"))
		}
		for _, app := range []string{"shop", "blog", "balancer"} {
			l.rollOut(ns, app, 1)
		}
	}
	// These sites need objects that are read by name: a Secret with passwords, and a ConfigMap with the CA of the pods.
	l.cluster.Apply(l.t, manifest("v1", key{"ConfigMap", steady, "ca"}, "", "data: {ca.crt: %q}", testcert.CertificatePEM(l.pods.ca))+
		manifest(gatewayAPI, key{"BackendTLSPolicy", steady, "shop"}, "", `spec:
  targetRefs: [{group: "", kind: Service, name: shop, sectionName: https}]
  validation: {hostname: %s, caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]}`, podTLSName))
	l.put(usersOf(steady), &object{password: "one"})
	l.put(ingressOf(steady, "root"), &object{app: "shop"})
	l.put(ingressOf(steady, "admin"), &object{app: "blog", check: byPassword})
	l.put(gatewayOf(steady), &object{})
	l.put(routeOf(steady), &object{app: "shop"})
	l.put(balancerOf(steady), &object{port: 7000})
	l.rollOut(steady, busyApp, 2)
	l.cluster.Apply(l.t, render(key{"Service", steady, busyApp}, &object{port: l.busyAddress().Port(), wants: l.busyAddress().Addr()}))
	for _, k := range append(changingKeys("a"), changingKeys("b")...) {
		if o := l.drawObject(k); l.random.IntN(3) > 0 {
			l.put(k, o)
		}
	}
}

func (l *lab) drawObject(k key) *object {
	r := l.random
	switch k.kind {
	case "Ingress":
		return &object{
			app: pick(r, "shop", "blog"), check: pick(r, noCheck, noCheck, byPassword, byClientIP, byPolicy), isInternal: r.IntN(3) == 0,
			needsReload: r.IntN(6) == 0,
		}
	case "HTTPRoute":
		return &object{app: pick(r, "shop", "blog"), check: pick(r, noCheck, byPolicy)}
	case "Gateway":
		return &object{needsReload: r.IntN(2) == 0}
	case "Service":
		return pick(r, &object{port: 80}, &object{port: 7000}, &object{port: 7000, usesRelay: true})
	case "Secret":
		return &object{password: pick(r, "one", "two")}
	case "EdgePolicy":
		return &object{check: pick(r, noCheck, byPassword, byClientIP)}
	}
	return &object{}
}

// drawChange makes all random choices at once, so that they do not depend on which changes have been skipped.
func (l *lab) drawChange() func() {
	ns := pick(l.random, "a", "b")
	k := pick(l.random, append(changingKeys(ns), gatewayOf(ns), internalClass())...)
	o := l.drawObject(k)
	var change func()
	switch n := l.random.IntN(20); {
	case n < 4:
		ns, app, count := pick(l.random, namespaces()...), pick(l.random, "shop", "blog", "balancer"), 1+l.random.IntN(2)
		change = func() { l.rollOut(ns, app, count) }
	case n < 8:
		change = func() { l.remove(k) }
	case n < 11:
		change = func() { l.remove(k); l.put(k, o) }
	case n < 13:
		pair := pick(l.random, [2]key{gatewayOf(ns), balancerOf(ns)}, [2]key{balancerOf(ns), gatewayOf(ns)})
		change = func() { l.handOverAddress(pair[0], pair[1]) }
	default:
		change = func() { l.put(k, o) }
	}
	return func() {
		if !l.faulty[etcd] {
			change()
		}
	}
}

// handOverAddress deletes an object, and at once creates another one that asks for its address and port.
func (l *lab) handOverAddress(from, to key) {
	addresses := l.model.addresses[from]
	if len(addresses) == 0 || l.model.hasOpenRequest() {
		return
	}
	l.remove(to)
	l.remove(from)
	l.put(to, &object{port: 80, wants: addresses[0]})
}

func (l *lab) put(k key, o *object) {
	if existing := l.model.current(k); existing != nil { // An edit keeps the address.
		o = new(*o)
		o.wants = existing.wants
	} else if (k.kind == "Gateway" || k.kind == "Service") && l.model.hasOpenRequest() {
		return // A recreated object may take its former address back, and would leave the request unmet.
	}
	l.note("put %s %s", k, o)
	l.model.set(k, o)
	l.cluster.Apply(l.t, render(k, o))
}

func (l *lab) remove(k key) {
	if o := l.model.current(k); o != nil {
		l.note("delete %s", k)
		l.model.set(k, nil)
		l.cluster.Delete(l.t, render(k, o))
	}
}

func (l *lab) rollOut(ns, app string, count int) {
	started := l.pods.replace(ns+"/"+app, count)
	l.note("roll out %s/%s to the pods %d", ns, app, started)
	for i, family := range []string{"IPv4", "IPv6"} {
		var endpoints []string
		for _, pod := range started {
			endpoints = append(endpoints, fmt.Sprintf("{addresses: [%q]}", podAddresses(pod)[i]))
		}
		l.cluster.Apply(l.t, manifest("discovery.k8s.io/v1", key{"EndpointSlice", ns, app + "-" + strings.ToLower(family)},
			"labels: {kubernetes.io/service-name: "+app+"}",
			"addressType: %s\nports: [{name: http, port: 8080}, {name: https, port: 8443}, {name: udp, port: 8080, protocol: UDP}]\nendpoints: [%s]",
			family, strings.Join(endpoints, ", ")))
	}
}

const gatewayAPI = "gateway.networking.k8s.io/v1"

func manifest(apiVersion string, k key, metadata, format string, args ...any) string {
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {namespace: %q, name: %q, %s}\n%s\n",
		apiVersion, k.kind, k.namespace, k.name, metadata, fmt.Sprintf(format, args...))
}

func render(k key, o *object) string {
	switch k.kind {
	case "IngressClass":
		return manifest("networking.k8s.io/v1", k, "", "spec: {controller: headgate.io/internal}")
	case "Ingress":
		class, path := map[bool]string{false: "headgate", true: "internal"}[o.isInternal], strings.TrimSuffix("/"+k.name, "root")
		return manifest("networking.k8s.io/v1", k, annotations(k, o), `spec:
  ingressClassName: %s
  tls: [{hosts: [web.%[2]s.test], secretName: web}]
  rules: [{host: web.%[2]s.test, http: {paths: [{path: %s, pathType: Prefix, backend: {service: {name: %q, port: {number: 80}}}}]}}]`,
			class, k.namespace, path, o.app)
	case "HTTPRoute":
		port := map[bool]int{false: 80, true: 443}[k.namespace == steady]
		return manifest(gatewayAPI, k, annotations(k, o),
			"spec: {parentRefs: [{name: gateway}], hostnames: [route.%s.test], rules: [{backendRefs: [{name: %q, port: %d}]}]}",
			k.namespace, o.app, port)
	case "Gateway":
		listeners, addresses := "{name: web, port: 80, protocol: HTTP}", ""
		if o.needsReload {
			listeners += fmt.Sprintf(", {name: extra, port: %d, protocol: HTTP}", extraGatewayPort)
		}
		if o.wants.IsValid() {
			addresses = fmt.Sprintf("addresses: [{value: %q}]", o.wants)
		}
		return manifest(gatewayAPI, k, "", "spec: {gatewayClassName: headgate, listeners: [%s], %s}", listeners, addresses)
	case "Service":
		addresses := "ipFamilyPolicy: RequireDualStack"
		if o.wants.IsValid() {
			addresses = fmt.Sprintf("loadBalancerIP: %q", o.wants)
		}
		return manifest("v1", k, annotations(k, o),
			"spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, %s,\n"+
				"  ports: [{name: http, port: %[2]d}, {name: udp, port: %[2]d, protocol: UDP}]}", addresses, o.port)
	case "Secret":
		hash := sha1.Sum([]byte(o.password))
		encode := base64.StdEncoding.EncodeToString
		return manifest("v1", k, "", "data: {auth: %s}", encode([]byte("user:{SHA}"+encode(hash[:]))))
	}
	return manifest("headgate.io/v1alpha1", k, "", "spec: {%s}", map[string]string{
		noCheck:    `clients: {allow: [0.0.0.0/0, "::/0"]}`,
		byPassword: "authenticate: [{basic: {secret: users}}]",
		byClientIP: "clients: {allow: [203.0.113.0/24]}",
	}[o.check])
}

func annotations(k key, o *object) string {
	const nginx = "nginx.ingress.kubernetes.io/"
	all := map[string]string{}
	switch o.check {
	case byPassword:
		all[nginx+"auth-type"], all[nginx+"auth-secret"] = "basic", "users"
	case byClientIP:
		all[nginx+"whitelist-source-range"] = "203.0.113.0/24"
	case byPolicy:
		all["headgate.io/policies"] = policyOf(k.namespace).name
	}
	if k.kind == "Ingress" {
		all[nginx+"ssl-redirect"] = "false"
	}
	if o.needsReload {
		all[nginx+"proxy-buffer-size"] = "32k"
	}
	if o.usesRelay {
		all["headgate.io/retry-connect"] = "true"
	}
	return "annotations: " + asJSON(all)
}
