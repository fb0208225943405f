package traefik

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/migrate/framework"
)

// register describes an installation to the frame. Its scope is that of the provider for Ingresses.
func (t *translation) register(in *installation) {
	scope := in.scopeOf("kubernetesingress")
	class := cmp.Or(in.get("providers.kubernetesingress.ingressclass").value, in.get("ingressclass.name").value)
	scope.Classes = strings.Fields(class)
	if class == "" { // such a Traefik serves every IngressClass of its controller
		for _, o := range t.Objects("IngressClass") {
			if controller, _ := o.Get("spec.controller").Peek().(string); strings.HasPrefix(controller, "traefik.io/") {
				scope.Classes = append(scope.Classes, o.Name)
			}
		}
	}
	if len(scope.Classes) == 0 {
		scope.Classes = []string{"traefik"}
	}
	in.scopeOf("kubernetescrd") // its options are converted even if the input has no such object
	in.model = t.AddInstallation(&framework.Installation{Name: in.name, From: in.from, Scope: scope})
	in.model.PrivateDefault = in.privateDefault()
	in.model.RisksInPlace = in.misleadingEntryPoints()
}

// onMainAddress reports whether clients reach the entry point through the main Service of its installation.
func (e *entryPoint) onMainAddress() bool { return e.port != 0 && e.service == "" }

// privateDefault returns "" unless asDefault keeps an Ingress that names no entry point off the ports 80 and 443 of the main address.
func (in *installation) privateDefault() string {
	var defaults []string
	for _, e := range in.entryPoints {
		if !e.option("asdefault").on() {
			continue
		}
		if e.onMainAddress() && (e.port == 80 || e.port == 443) {
			return ""
		}
		defaults = append(defaults, e.name)
	}
	if len(defaults) == 0 {
		return ""
	}
	return fmt.Sprintf("an Ingress that names no entry point gets only %s, and headgate would publish it on the ports 80 and 443",
		strings.Join(defaults, " and "))
}

// misleadingEntryPoints describes the private entry points whose names headgate takes for those of public ones.
func (in *installation) misleadingEntryPoints() (risks []string) {
	for _, e := range in.entryPoints {
		if slices.Contains([]string{"web", "websecure", "http", "https"}, e.name) && !e.onMainAddress() {
			risks = append(risks, fmt.Sprintf("a new Ingress that names only the entry point %s would be public in headgate, although "+
				"Traefik does not serve that entry point on its main address; give such an Ingress an allow-list, or convert again", e.name))
		}
	}
	return risks
}

// scopeOf returns the namespaces and labels that a provider watches.
func (in *installation) scopeOf(provider string) framework.Scope {
	namespaces := in.get("providers." + provider + ".namespaces")
	scope := framework.Scope{Namespaces: framework.Setting{Value: namespaces.value, From: namespaces.from}.Namespaces()}
	if provider != "kubernetesgateway" { // there it selects GatewayClasses, which is reported as an unknown option
		selector := in.get("providers." + provider + ".labelselector")
		scope.Labels = framework.Selector(selector.from, selector.value)
	}
	return scope
}

// lacksProvider reports whether a provider such as kubernetescrd is off, so that the installation ignores the objects of that provider.
// Any option of a provider turns it on. If the input names no provider for Kubernetes at all, it is incomplete, and all count as on.
func (in *installation) lacksProvider(provider string) bool {
	for _, key := range []string{"providers." + provider, "providers." + provider + ".enabled"} {
		if o := in.options[key]; o != nil && strings.EqualFold(o.value, "false") {
			return true
		}
	}
	named := in.below("providers")
	isForKubernetes := func(name string) bool { return strings.HasPrefix(name, "kubernetes") }
	return !slices.Contains(named, provider) && slices.ContainsFunc(named, isForKubernetes)
}

// installationFor returns the installation that serves an object, or nil. provider is kubernetescrd or kubernetesingress.
// unwatched is set if some installation has the object's class, but watches other kinds, namespaces or labels.
func (t *translation) installationFor(o *framework.Object, provider string) (_ *installation, unwatched bool) {
	byName := o.Get("spec.ingressClassName").Text()
	class := cmp.Or(byName, o.Annotation("kubernetes.io/ingress.class").Text())
	isIngress := provider == "kubernetesingress"
	var named, fallbacks []*installation
	for _, in := range t.installations {
		switch own := in.get("providers." + provider + ".ingressclass").value; {
		case class != "" && (own == class || own == "" && isIngress && (in.name == class || in.get("ingressclass.name").value == class)):
			named = append(named, in)
		case own == "" && (class == "" || class == "traefik" || isIngress && byName != "" && !in.assumed):
			fallbacks = append(fallbacks, in)
		}
	}
	candidates := slices.Concat(named, fallbacks)
	watching := slices.DeleteFunc(slices.Clone(candidates), func(in *installation) bool {
		return !in.scopeOf(provider).Includes(o) || in.lacksProvider(provider)
	})
	if len(watching) > 0 {
		if len(watching) > 1 && class == "" {
			o.Get("metadata.name").Differs("both %s and %s serve it, and it is converted only for the first; "+
				"add the other Gateway to parentRefs if its clients need the route", watching[0].name, watching[1].name)
		}
		return watching[0], false
	}
	if len(candidates) > 0 || class == "" && slices.ContainsFunc(t.installations, func(in *installation) bool { return !in.assumed }) {
		return nil, len(candidates) > 0
	}
	return t.assume(class), false
}

// guardGateways makes gateway-wide checks of those middlewares of an entry point that may refuse requests.
func (t *translation) guardGateways(e *entryPoint) {
	t.noteDefaultTLSOptions(e)
	middlewares := e.option("http.middlewares")
	for _, st := range t.named(e.installation, middlewares.value, middlewares.from) {
		// A middleware that is not converted closes its routes, unless the person who migrates has accepted it as harmless.
		if st.guards && (st.policy != nil || st.from.Closes()) || len(st.only) > 0 {
			e.model.Guard(&framework.Check{From: st.from, Policy: st.policy, Ports: []int{e.port, e.inner}})
		}
	}
}

// noteDefaultTLSOptions records the TLS options that a new Ingress would get. An Ingress class cannot ask for client certificates, so the
// class is not served in place if those options do.
func (t *translation) noteDefaultTLSOptions(e *entryPoint) {
	if !e.onMainAddress() || e.port != 443 {
		return
	}
	for _, option := range t.optionsFor(e, "", nil) {
		e.model.Defaults = append(e.model.Defaults, option)
		if option.Get("clientAuth").Exists() && option.Get("clientAuth.clientAuthType").Peek() != "NoClientCert" {
			e.model.PrivateDefault = "its default TLS options ask for client certificates, and headgate would serve a new Ingress without them"
		}
	}
}
