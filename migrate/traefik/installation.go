package traefik

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/migrate/framework"
)

// installation is one Traefik. A cluster may have several, such as an internal and a public one.
type installation struct {
	options
	name, namespace string
	// model is what the frame knows of it. It is set once the options are read.
	model *framework.Installation
	// from is missing if the installation is not in the input, so that the defaults of the chart are assumed.
	from    framework.Field
	assumed bool
	// flags is set if it has any. Traefik then takes no option from the environment.
	flags bool
	// gateway is "" for the first one.
	gateway     string
	entryPoints []*entryPoint
	// private has the Services of the chart that clients outside cannot reach. services take the place of the default one.
	private  map[string]bool
	services []*framework.Object
	// files are the documents of the file provider.
	files []framework.Field
}

// entryPoint is a port of an installation.
type entryPoint struct {
	*installation
	name string
	// port is the one that clients use, or 0 if they cannot reach it. inner is that of the container.
	port, inner int
	udp         bool
	// service is set if another Service than the main one leads to it.
	service string

	routers []*router
	streams []*router
}

func (e *entryPoint) option(key string) *option { return e.get("entrypoints." + e.name + "." + key) }

// terminates reports whether routers have TLS without asking for it.
func (e *entryPoint) terminates() bool {
	tls := e.option("http.tls").value
	return tls != "false" && (tls != "" || len(e.below("entrypoints."+e.name+".http.tls")) > 0)
}

func (e *entryPoint) gatewayName() string { return cmp.Or(e.service, e.gateway) }

// readInstallations prefers what runs to what Helm is told.
func (t *translation) readInstallations() {
	named := func(o *framework.Object, from framework.Field, defaults options) *installation {
		for _, in := range t.installations { // k3s has a HelmChart and a HelmChartConfig
			if in.name == o.Name && in.namespace == o.Namespace {
				return in
			}
		}
		t.installations = append(t.installations, &installation{options: defaults, private: map[string]bool{}, name: o.Name, namespace: o.Namespace, from: from})
		return t.installations[len(t.installations)-1]
	}
	for _, o := range t.Workloads() {
		if in := named(o, o.Get("spec.template.spec"), options{}); !t.readWorkload(in, o) {
			t.installations = slices.DeleteFunc(t.installations, func(other *installation) bool { return other == in })
		}
	}
	runs := len(t.installations) > 0
	for _, own := range t.Values() {
		if !runs {
			t.readChart(named(own.Object(), own, ofChart()), own)
		}
	}
	for i, in := range t.installations {
		if !runs {
			in.readEntryPoints(in.exposedByChart)
		}
		if i > 0 {
			in.gateway = in.name
		}
		if slices.ContainsFunc(t.installations[:i], func(other *installation) bool { return other.gateway == in.gateway }) {
			in.gateway = in.namespace + "-" + in.name
		}
		t.register(in)
	}
}

func (t *translation) readChart(in *installation, values framework.Field) {
	in.flags = true
	t.readEnvFrom(in, values.Get("envFrom"))
	in.addValues(values)
	t.readExposure(in, values)
	others := values.Get("service.additionalServices")
	for _, name := range others.Keys() {
		in.private[strings.ToLower(name)] = framework.IsPrivate(others.Key(name), "") || framework.IsPrivate(others.Key(name).Key("spec"), "")
	}
	in.get("providers.file.content")
	t.readFile(in, values.Get("providers.file.content"))
	mounts := t.readVolumes(in, values.Get("deployment.additionalVolumes"), values.Get("additionalVolumeMounts").Items())
	for _, volume := range values.Get("volumes").Items() {
		if strings.EqualFold(volume.Get("type").Text(), "secret") {
			mounts = append(mounts, unread{volume, giveSecret})
		} else if remedy := t.readFiles(in, volume.Get("name")); remedy != "" {
			mounts = append(mounts, unread{volume, remedy})
		}
	}
	t.checkMounts(in, mounts)
}

// readExposure lets the frame close all routes of a private Traefik, unless clients have another way to some entry points.
func (t *translation) readExposure(in *installation, values framework.Field) {
	for _, service := range []framework.Field{values.Get("service"), values.Get("service.spec")} {
		if framework.IsPrivate(service, "") {
			in.services = t.ReplaceService(values)
			in.private["default"] = len(in.services) > 0 && !values.Get("hostNetwork").Bool() || framework.HasHostPorts(values)
		}
		if !in.private["default"] {
			t.ChartExposure(values, service)
		}
	}
}

// readWorkload reports false for a program that has no entry point, such as traefik/whoami.
func (t *translation) readWorkload(in *installation, o *framework.Object) bool {
	pod := in.from
	containers := slices.DeleteFunc(pod.Get("containers").Items(), func(f framework.Field) bool { return !strings.Contains(f.Get("image").Text(), "traefik") })
	var ports, mounts []framework.Field
	for _, container := range containers {
		ports, mounts = append(ports, container.Get("ports").Items()...), append(mounts, container.Get("volumeMounts").Items()...)
	}
	others := t.readVolumes(in, pod.Get("volumes"), mounts)
	for _, container := range containers {
		in.flags = slices.ContainsFunc(container.Get("args").Items(), func(arg framework.Field) bool { return strings.HasPrefix(arg.Text(), "--") })
		t.readEnvFrom(in, container.Get("envFrom"))
		in.addEnvironment(container.Get("env"))
		in.addArguments(container.Get("command"))
		in.addArguments(container.Get("args"))
	}
	t.checkMounts(in, others)
	in.readEntryPoints(func(e *entryPoint) { e.exposedByServices(t.ReadExposure(o), ports) })
	return len(in.entryPoints) > 0
}

var addressPort = regexp.MustCompile(`(\d+)(?:/(\w+))?$`)

func (in *installation) readEntryPoints(expose func(*entryPoint)) {
	for _, name := range in.below("entrypoints") {
		e := &entryPoint{installation: in, name: name}
		if parts := addressPort.FindStringSubmatch(e.option("address").value); parts != nil {
			e.inner, _ = strconv.Atoi(parts[1]) // they are digits
			e.udp = strings.EqualFold(cmp.Or(e.option("protocol").value, parts[2]), "udp")
			expose(e)
			in.entryPoints = append(in.entryPoints, e)
		}
	}
}

func (in *installation) exposedByChart(e *entryPoint) {
	exposed := e.option("expose").on() && !in.private["default"]
	for _, service := range in.below("entrypoints." + e.name + ".expose") {
		if e.option("expose."+service).on() && !exposed && !in.private[service] {
			exposed = true
			e.service = in.name + "-" + service
		}
	}
	onHost, _ := strconv.Atoi(e.option("hostport").value)
	port, _ := strconv.Atoi(e.option("exposedport").value)
	if e.port = onHost; exposed {
		e.port = cmp.Or(port, e.inner)
	} else if len(in.services) > 0 {
		e.exposedByServices(in.services, nil, e.name)
	}
}

func (e *entryPoint) exposedByServices(services []*framework.Object, containerPorts []framework.Field, portNames ...string) {
	targets := append([]string{strconv.Itoa(e.inner)}, portNames...)
	for _, p := range containerPorts {
		if p.Get("containerPort").Int() == e.inner {
			targets, e.port = append(targets, p.Get("name").Text()), cmp.Or(p.Get("hostPort").Int(), e.port)
		}
	}
	for i, s := range services {
		if framework.IsPrivate(s.Key("spec"), "ClusterIP") && framework.HasHostPorts(e.from) {
			continue
		}
		for _, p := range s.Get("spec.ports").Items() {
			if slices.Contains(targets, cmp.Or(p.Get("targetPort").Text(), p.Get("port").Text())) && (p.Get("protocol").Text() == "UDP") == e.udp {
				if e.port = p.Get("port").Int(); i > 0 && (e.port == 80 || e.port == 443 || strings.Contains(s.Name, "internal")) {
					e.service = s.Name
				}
				return
			}
		}
	}
	onHost := e.from.Get("hostNetwork").Bool()
	if e.port == 0 && (onHost || len(services) == 0) && !e.isInternal() {
		if e.port = e.inner; !onHost {
			e.port = cmp.Or(map[int]int{8000: 80, 8443: 443}[e.inner], e.inner)
		}
	}
}

func (e *entryPoint) isInternal() bool { return e.name == "traefik" || e.name == "metrics" }

// assume adds an installation with the defaults of the chart. It also has the names that older guides give the entry points.
func (t *translation) assume(class string) *installation {
	in := &installation{options: ofChart(), name: cmp.Or(class, "traefik"), assumed: true}
	if in.name != "traefik" {
		in.options["providers.kubernetescrd.ingressclass"] = &option{value: class}
		in.options["providers.kubernetesingress.ingressclass"] = &option{value: class}
	}
	if len(t.installations) > 0 {
		in.gateway = in.name
	}
	in.readEntryPoints(in.exposedByChart)
	t.installations = append(t.installations, in)
	t.register(in)
	t.Step("The Deployment or Helm values of " + in.name + " are not in the input, so the defaults of the chart are assumed. " +
		"If its entry points have middlewares, redirects or other ports, add them to the input and convert again.")
	return in
}

// selected returns the entry points that clients can reach among the named ones, or the default ones. It lists the others at field.
func (in *installation) selected(names []string, field framework.Field) (found []*entryPoint) {
	anyDefault := slices.ContainsFunc(in.entryPoints, func(e *entryPoint) bool { return e.option("asdefault").on() })
	for _, e := range in.entryPoints {
		if len(names) == 0 && e.port != 0 && !e.isInternal() && (!anyDefault || e.option("asdefault").on()) {
			found = append(found, e)
		}
	}
	for _, name := range names {
		key := strings.ToLower(name)
		if in.assumed {
			key = cmp.Or(map[string]string{"http": "web", "https": "websecure", "web-secure": "websecure"}[key], key)
		}
		switch i := slices.IndexFunc(in.entryPoints, func(e *entryPoint) bool { return e.name == key }); {
		case i < 0 && in.assumed:
			field.Differs("the port of entry point %s is unknown, so nothing is served there; add Traefik's Deployment or Helm values to the input", name)
		case i < 0:
			field.Note("%s has no entry point %s", in.name, name)
		case in.entryPoints[i].port == 0:
			field.Note("entry point %s cannot be reached from outside the cluster, so nothing is served there", name)
		case !slices.Contains(found, in.entryPoints[i]):
			found = append(found, in.entryPoints[i])
		}
	}
	if len(found) == 0 && !slices.Contains(names, "traefik") { // that one is for Traefik's own pages
		field.Differs("clients outside the cluster reach none of its entry points")
	}
	return found
}

// allows reports whether a switch of a provider is on. Of an installation that is not in the input, the objects tell.
func (in *installation) allows(provider, key string) bool {
	return in.get("providers."+provider+"."+key).on() || in.assumed
}

// configure converts what headgate.yaml can say of an installation, and lists the rest.
func (t *translation) configure(in *installation) {
	for _, e := range in.entryPoints {
		if e.port == 0 {
			continue
		}
		t.readTrust(e)
		t.guardGateways(e)
		if on := e.option("http3.enabled"); on.on() || e.option("http3").on() {
			t.collect(in.from, "listeners.http3", "true")
		}
	}
	if wait := in.get("serverstransport.forwardingtimeouts.responseheadertimeout"); wait.value != "" {
		t.waitForBackends(wait)
	}
	for _, file := range in.files {
		for _, key := range []string{"http.routers", "tcp.routers", "udp.routers", "tls.certificates", "tls.stores"} {
			if f := file.Get(key); f.Exists() {
				f.Note("of the file provider only middlewares and TLS options are converted; write this as objects of Traefik, and convert again")
			}
		}
	}
	if !in.assumed {
		t.listUnread(in)
	}
}

// harmlessOption matches the options that decide neither which routes are served nor who is admitted.
var harmlessOption = regexp.MustCompile(`^(` + strings.Join([]string{
	`(global|log|accesslog|metrics|tracing|ping|api|pilot|certificatesresolvers|ocsp|ingressclass|(tcp)?serverstransport)\b`,
	`experimental\.(plugins|localplugins|abortonpluginfailure|fastproxy|otlplogs|http3|kubernetesgateway)\b`,
	`entrypoints\.[^.]+\.(transport|observability|http2|http3|udp|reuseport|nodeport|containerport|targetport|appprotocol|asdefault)\b`,
	`entrypoints\.[^.]+\.(allowacmebypass|http\.(maxheaderbytes|tls\.(domains|certresolver)|redirections))\b`,
	`providers\.(providersthrottleduration|file)\b`,
	`providers\.kubernetes(crd|ingress|gateway)($|\.(enabled|allow\w+|ingressendpoint|publishedservice|statusaddress)\b)`,
	`providers\.kubernetes(crd|ingress|gateway)\.(throttleduration|nativelbbydefault|experimentalchannel|strictprefixmatching)$`,
}, "|") + `)`)

// listUnread reports the options that were not converted. Those of an entry point that no client reaches do not matter.
func (t *translation) listUnread(in *installation) {
	var harmless []string
	unknown := framework.Settings{}
	for _, key := range in.unread() {
		unreachable := slices.ContainsFunc(in.entryPoints, func(e *entryPoint) bool {
			return e.port == 0 && strings.HasPrefix(key, "entrypoints."+e.name+".")
		})
		turnedOff := strings.HasSuffix(key, ".enabled") && in.options[key].value == "false"
		if unreachable || turnedOff || harmlessOption.MatchString(key) {
			harmless = append(harmless, key)
		} else {
			unknown[key] = framework.Setting{}
		}
	}
	if len(harmless) > 0 {
		in.from.Note("these options of Traefik are not converted: %s", strings.Join(harmless, ", "))
	}
	t.ListUnknown(in.from, unknown, harmlessOption)
}

// waitForBackends takes a time, or a number of seconds, of which 0 is no limit.
func (t *translation) waitForBackends(wait *option) {
	text := wait.value
	if _, err := strconv.Atoi(text); err == nil {
		text += "s"
	}
	if d, err := time.ParseDuration(text); err == nil && d == 0 {
		t.collect(wait.from, readTimeout, "576h")
	} else if d > time.Minute {
		t.collect(wait.from, readTimeout, string(*framework.Duration(d)))
	}
}

// networks gives single addresses their length.
func networks(list []string) (all []string) {
	for _, text := range list {
		switch text = strings.TrimSpace(text); {
		case strings.Contains(text, "/"):
		case strings.Contains(text, ":"):
			text += "/128"
		case strings.Contains(text, "."):
			text += "/32"
		}
		all = append(all, text)
	}
	return all
}
