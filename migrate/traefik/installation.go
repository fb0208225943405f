package traefik

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

const noDefaultServiceType = ""

// installation is one deployment of Traefik, read from its workload or its Helm values. A cluster may have several, such as an
// internal and a public one.
type installation struct {
	// options is Traefik's static configuration, by lower-case flag name, such as "entrypoints.web.address". Reading an option with get
	// marks it as converted.
	options
	name, namespace string
	// frameworkRecord describes the installation to the migration framework. register sets it, after the options are read.
	frameworkRecord *framework.Installation
	// from is the pod spec or the Helm values. If the input has neither, assumed is true and the chart's defaults are used.
	from    framework.Field
	assumed bool
	// hasFlags is true if Traefik has command-line flags. Traefik then ignores options in environment variables, so it does not matter if the
	// input lacks a ConfigMap or Secret that envFrom names.
	hasFlags bool
	// gatewayLabel identifies the Gateway that the migration generates for the installation. It is a short text such as "traefik-internal",
	// not a Kubernetes label. The first installation uses the main Gateway, whose label is "".
	gatewayLabel string
	entryPoints  []*entryPoint
	// privateServices marks the chart's Services that cannot be reached from outside the cluster. The main Service has the key "default".
	privateServices map[string]bool
	// replacementServices are the public Services that expose Traefik in place of a private main Service.
	replacementServices []*framework.Object
	// files are the YAML documents that Traefik's file provider reads, for example to define middlewares.
	files        []framework.Field
	orderedNames []orderedName
}

type entryPoint struct {
	*installation
	name string
	// publicPort is the port that clients use, or 0 if the entry point is not exposed.
	publicPort, containerPort int
	udp                       bool
	// ownGatewayLabel is set if an additional Service exposes the entry point, and so the entry point needs a Gateway of its own.
	// It is "" if the entry point uses the installation's Gateway.
	ownGatewayLabel string

	redirectsToHTTPS bool // some of its plain HTTP requests are redirected to HTTPS

	routers       []*router // for HTTP
	streamRouters []*router // for TCP and UDP
}

func (e *entryPoint) option(key string) *option { return e.get("entrypoints." + e.name + "." + key) }

func (e *entryPoint) terminatesTLS() bool {
	tls := e.option("http.tls").value
	if tls != "" {
		return tls != "false"
	}
	return len(e.childNames("entrypoints."+e.name+".http.tls")) > 0 // any option below http.tls turns TLS on
}

func (e *entryPoint) effectiveGatewayLabel() string { return cmp.Or(e.ownGatewayLabel, e.gatewayLabel) }

func (t *translation) readInstallations() {
	findOrAdd := func(o *framework.Object, from framework.Field, defaults options) *installation {
		for _, in := range t.installations { // In k3s, a HelmChart and a HelmChartConfig of the same name describe one installation.
			if in.name == o.Name && in.namespace == o.Namespace {
				return in
			}
		}
		t.installations = append(t.installations, &installation{
			options: defaults, privateServices: map[string]bool{}, name: o.Name, namespace: o.Namespace, from: from,
		})
		return t.installations[len(t.installations)-1]
	}
	for _, o := range t.Workloads() {
		in := findOrAdd(o, o.Get("spec.template.spec"), options{})
		isProxy := t.readWorkload(in, o)
		if !isProxy {
			t.installations = slices.DeleteFunc(t.installations, func(other *installation) bool { return other == in })
		}
	}
	hasWorkloads := len(t.installations) > 0
	for _, values := range t.Values() {
		t.addBalancers(values.Key("service"))
		if !hasWorkloads {
			t.readChart(findOrAdd(values.Object(), values, defaultChartOptions()), values)
		}
	}
	for i, in := range t.installations {
		if !hasWorkloads { // For a workload, readWorkload has already read the entry points.
			in.readEntryPoints(in.setPortFromChart)
		}
		if i > 0 {
			in.gatewayLabel = in.name
		}
		if slices.ContainsFunc(t.installations[:i], func(other *installation) bool { return other.gatewayLabel == in.gatewayLabel }) {
			in.gatewayLabel = in.namespace + "-" + in.name
		}
		t.register(in)
	}
}

func (t *translation) readChart(in *installation, values framework.Field) {
	in.hasFlags = true // The chart passes its options as flags.
	t.readEnvFrom(in, values.Get("envFrom"))
	in.addHelmValues(values)
	t.readExposure(in, values)
	additionalServices := values.Get("service.additionalServices")
	for _, name := range additionalServices.Keys() {
		in.privateServices[strings.ToLower(name)] = isPrivateService(additionalServices.Key(name))
	}
	in.get("providers.file.content") // marks the option as converted
	t.readFile(in, values.Get("providers.file.content"))
	mounts := t.readVolumes(in, values.Get("deployment.additionalVolumes"), values.Get("additionalVolumeMounts").Items())
	for _, volume := range values.Get("volumes").Items() {
		if strings.EqualFold(volume.Get("type").Text(), "secret") {
			mounts = append(mounts, unreadableMount{mount: volume, remedy: secretMountRemedy})
		} else if remedy := t.readConfigMapFiles(in, volume.Get("name")); remedy != "" {
			mounts = append(mounts, unreadableMount{mount: volume, remedy: remedy})
		}
	}
	t.checkMounts(in, mounts)
}

// readExposure finds out from the Helm values how clients reach Traefik. If the chart's main Service is private, for example of the type
// ClusterIP, there are two cases:
//   - Clients reach Traefik through host ports or through another Service. The main Service is then marked in privateServices, so that
//     its ports are ignored.
//   - Nothing else exposes Traefik. Its routes are then not public, and must fail closed so that the migration does not publish them.
func (t *translation) readExposure(in *installation, values framework.Field) {
	for _, service := range []framework.Field{values.Get("service"), values.Get("service.spec")} {
		if framework.IsPrivate(service, noDefaultServiceType) {
			in.replacementServices = t.FindReplacementServices(values)
			replacedByServices := len(in.replacementServices) > 0 && !values.Get("hostNetwork").Bool()
			in.privateServices["default"] = replacedByServices || framework.HasHostPorts(values)
		}
		if !in.privateServices["default"] {
			// Either this Service is public, or nothing exposes Traefik. In the second case, ChartExposure makes all routes fail closed.
			t.ChartExposure(values, service)
		}
	}
}

func isPrivateService(service framework.Field) bool {
	return framework.IsPrivate(service, noDefaultServiceType) || framework.IsPrivate(service.Key("spec"), noDefaultServiceType)
}

func (t *translation) addBalancers(service framework.Field) {
	t.AddBalancer("", service.Without([]string{"additionalServices"}))
	for _, name := range service.Key("additionalServices").Keys() {
		if additional := service.Key("additionalServices").Key(name); !isPrivateService(additional) {
			t.AddBalancer(name, additional)
		}
	}
}

// readWorkload returns false if there is no entry point, as with the image traefik/whoami, which is not a proxy.
func (t *translation) readWorkload(in *installation, o *framework.Object) bool {
	pod := in.from
	containers := slices.DeleteFunc(pod.Get("containers").Items(), func(f framework.Field) bool {
		return !strings.Contains(f.Get("image").Text(), "traefik")
	})
	var ports, mounts []framework.Field
	for _, container := range containers {
		ports = append(ports, container.Get("ports").Items()...)
		mounts = append(mounts, container.Get("volumeMounts").Items()...)
	}
	unreadableMounts := t.readVolumes(in, pod.Get("volumes"), mounts)
	for _, container := range containers {
		// Each container is a separate process, so only its own flags decide whether readEnvFrom may ignore a missing object.
		in.hasFlags = passesFlagsToTraefik(container)
		t.readEnvFrom(in, container.Get("envFrom"))
		in.addEnvironment(container.Get("env"))
		in.addArguments(container.Get("command"))
		in.addArguments(container.Get("args"))
	}
	t.checkMounts(in, unreadableMounts)
	in.readEntryPoints(func(e *entryPoint) {
		exposingServices := t.ReadExposure(o)
		e.setPortFromServices(exposingServices, ports)
	})
	return len(in.entryPoints) > 0
}

// In the command, only the words after Traefik's executable count. For example, the flag in [dumb-init, --single-child, traefik] belongs to
// another program.
func passesFlagsToTraefik(container framework.Field) bool {
	isFlag := func(word framework.Field) bool { return strings.HasPrefix(word.Text(), "--") }
	command := container.Get("command").Items()
	executableIndex := slices.IndexFunc(command, func(word framework.Field) bool {
		return path.Base(word.Text()) == "traefik" || word.Text() == "/entrypoint.sh" // The image's script passes its flags on to Traefik.
	})
	commandHasFlags := executableIndex >= 0 && slices.ContainsFunc(command[executableIndex+1:], isFlag)
	return commandHasFlags || slices.ContainsFunc(container.Get("args").Items(), isFlag)
}

// addressPort captures the port and the optional protocol of an address such as ":53/udp".
var addressPort = lazyregexp.New(`(\d+)(?:/(\w+))?$`)

func (in *installation) readEntryPoints(setPublicPort func(*entryPoint)) {
	for _, name := range in.childNames("entrypoints") {
		e := &entryPoint{installation: in, name: name}
		if parts := addressPort.FindStringSubmatch(e.option("address").value); parts != nil {
			port, protocol := parts[1], parts[2]
			e.containerPort, _ = strconv.Atoi(port) // The pattern matches only digits.
			e.udp = strings.EqualFold(cmp.Or(e.option("protocol").value, protocol), "udp")
			setPublicPort(e)
			in.entryPoints = append(in.entryPoints, e)
		}
	}
}

func (in *installation) setPortFromChart(e *entryPoint) {
	// The option "expose" publishes the entry point on the main Service, and "expose.NAME" on the additional Service NAME.
	exposed := e.option("expose").isTrue() && !in.privateServices["default"]
	for _, service := range in.childNames("entrypoints." + e.name + ".expose") {
		if e.option("expose."+service).isTrue() && !exposed && !in.privateServices[service] {
			exposed = true
			e.ownGatewayLabel = in.name + "-" + service
		}
	}
	hostPort, _ := strconv.Atoi(e.option("hostport").value)
	servicePortNumber, _ := strconv.Atoi(e.option("exposedport").value)
	e.publicPort = hostPort
	if exposed {
		e.publicPort = cmp.Or(servicePortNumber, e.containerPort)
	} else if len(in.replacementServices) > 0 {
		// The chart names each container port after its entry point, so a Service may use e.name as its targetPort.
		e.setPortFromServices(in.replacementServices, nil, e.name)
	}
}

// setPortFromServices sets the public port from the first Service that targets the entry point, or else from a host port. services[0] is
// the main Service. containerPorts are the ports in the pod spec, and portNames are further names of the entry point's container port.
func (e *entryPoint) setPortFromServices(services []*framework.Object, containerPorts []framework.Field, portNames ...string) {
	// A Service's targetPort may give the container port by number or by name.
	portAliases := append([]string{strconv.Itoa(e.containerPort)}, portNames...)
	for _, p := range containerPorts {
		if p.Get("containerPort").Int() == e.containerPort {
			portAliases = append(portAliases, p.Get("name").Text())
			e.publicPort = cmp.Or(p.Get("hostPort").Int(), e.publicPort)
		}
	}
	for i, svc := range services {
		const defaultServiceType = "ClusterIP"
		if framework.IsPrivate(svc.Key("spec"), defaultServiceType) && framework.HasHostPorts(e.from) {
			continue // Outside clients use the host ports, not this Service.
		}
		for _, p := range svc.Get("spec.ports").Items() {
			targetPort := cmp.Or(p.Get("targetPort").Text(), p.Get("port").Text())
			if !slices.Contains(portAliases, targetPort) {
				continue
			}
			isUDP := p.Get("protocol").Text() == "UDP"
			if isUDP != e.udp {
				continue
			}
			e.publicPort = p.Get("port").Int()
			// An additional Service gets a separate Gateway if it has port 80 or 443, or if its name suggests that it is for internal clients.
			needsOwnGateway := e.publicPort == 80 || e.publicPort == 443 || strings.Contains(svc.Name, "internal")
			isMainService := i == 0
			if !isMainService && needsOwnGateway {
				e.ownGatewayLabel = svc.Name
			}
			return
		}
	}
	hostNetwork := e.from.Get("hostNetwork").Bool()
	hasHostPort := e.publicPort != 0
	if hasHostPort || e.isDashboardOrMetrics() {
		return
	}
	if hostNetwork {
		e.publicPort = e.containerPort
	} else if len(services) == 0 {
		chartPorts := map[int]int{8000: 80, 8443: 443}
		e.publicPort = cmp.Or(chartPorts[e.containerPort], e.containerPort)
	}
}

func (e *entryPoint) isDashboardOrMetrics() bool { return e.name == "traefik" || e.name == "metrics" }

func (t *translation) addAssumedInstallation(class string) *installation {
	in := &installation{options: defaultChartOptions(), name: cmp.Or(class, "traefik"), assumed: true}
	if in.name != "traefik" {
		in.options["providers.kubernetescrd.ingressclass"] = &option{value: class}
		in.options["providers.kubernetesingress.ingressclass"] = &option{value: class}
	}
	if len(t.installations) > 0 {
		in.gatewayLabel = in.name
	}
	in.readEntryPoints(in.setPortFromChart)
	t.installations = append(t.installations, in)
	t.register(in)
	t.AddPlanStep("The Deployment or Helm values of " + in.name + " are not in the input, so the defaults of the chart are assumed. " +
		"If its entry points have middlewares, redirects or other ports, add them to the input and convert again.")
	return in
}

func (in *installation) selectEntryPoints(names []string, field framework.Field) (found []*entryPoint) {
	// The default entry points are those with the option asDefault or, if none has it, all of them.
	anyDefault := slices.ContainsFunc(in.entryPoints, func(e *entryPoint) bool { return e.option("asdefault").isTrue() })
	if len(names) == 0 {
		for _, e := range in.entryPoints {
			servesClients := e.publicPort != 0 && !e.isDashboardOrMetrics()
			if servesClients && (!anyDefault || e.option("asdefault").isTrue()) {
				found = append(found, e)
			}
		}
	}
	for _, name := range names {
		key := strings.ToLower(name)
		if in.assumed {
			// Also accept the names that older guides give the entry points.
			chartNames := map[string]string{"http": "web", "https": "websecure", "web-secure": "websecure"}
			key = cmp.Or(chartNames[key], key)
		}
		switch i := slices.IndexFunc(in.entryPoints, func(e *entryPoint) bool { return e.name == key }); {
		case i < 0 && in.assumed:
			field.Differs(
				"the port of entry point %s is unknown, so nothing is served there; add Traefik's Deployment or Helm values to the input", name)
		case i < 0:
			field.Note("%s has no entry point %s", in.name, name)
		case in.entryPoints[i].publicPort == 0:
			field.Note("entry point %s cannot be reached from outside the cluster, so nothing is served there", name)
		case !slices.Contains(found, in.entryPoints[i]):
			found = append(found, in.entryPoints[i])
		}
	}
	// A route on the entry point "traefik" needs no warning, because that is for Traefik's own dashboard.
	if len(found) == 0 && !slices.Contains(names, "traefik") {
		field.Differs("none of its entry points is reachable from outside the cluster")
	}
	return found
}

// allows reports whether a provider option such as allowCrossNamespace is on. An assumed installation allows whatever the objects use.
func (in *installation) allows(provider, key string) bool {
	return in.get("providers."+provider+"."+key).isTrue() || in.assumed
}

func (t *translation) convertGlobalOptions(in *installation) {
	for _, e := range in.entryPoints {
		if e.publicPort == 0 {
			continue
		}
		t.readTrustedProxies(e)
		t.addGatewayChecks(e)
		if http3 := e.option("http3.enabled"); http3.isTrue() || e.option("http3").isTrue() {
			t.addSettingValues(in.from, "listeners.http3", "true")
		}
	}
	if timeout := in.get("serverstransport.forwardingtimeouts.responseheadertimeout"); timeout.value != "" {
		t.convertResponseTimeout(timeout)
	}
	for _, file := range in.files {
		for _, key := range []string{"http.routers", "tcp.routers", "udp.routers", "tls.certificates", "tls.stores"} {
			if f := file.Get(key); f.Exists() {
				f.Differs("only middlewares and TLS options are converted from the file provider; " +
					"rewrite this section as Traefik's Kubernetes objects, and convert again")
			}
		}
	}
	t.reportIngressNginxProvider(in)
	if !in.assumed {
		t.reportUnconverted(in)
	}
}

// With this provider, Traefik serves the Ingresses of ingress-nginx. They need no conversion, and so get none of Traefik's middlewares.
func (t *translation) reportIngressNginxProvider(in *installation) {
	const provider = "providers.kubernetesingressnginx"
	enabled := cmp.Or(in.get(provider+".enabled").value, in.get(provider).value)
	isOnByItsOptions := enabled == "" && len(in.childNames(provider)) > 0
	if !strings.EqualFold(enabled, "true") && !isOnByItsOptions {
		return
	}
	var middlewares []string
	for _, e := range in.entryPoints {
		if e.publicPort != 0 {
			middlewares = append(middlewares, e.option("http.middlewares").list()...)
		}
	}
	lost := ""
	if len(middlewares) > 0 {
		lost = fmt.Sprintf(". They lose the middlewares of the entry points (%s), so first give them the same access control, "+
			"with annotations or an EdgePolicy", strings.Join(slices.Compact(slices.Sorted(slices.Values(middlewares))), ", "))
	}
	t.ProductServesIngressNginx = true
	t.RequireReview(in.from, "Traefik also serves the Ingresses of ingress-nginx (kubernetesIngressNGINX), which are not converted. "+
		"To serve them as they are, set takeOverIngressNginx in headgate.yaml, and check them with 'headgate lint'%s", lost)
}

// noticeableOption matches the options that restrict no access, but that clients, pods or a CA would miss.
var noticeableOption = lazyregexp.New(`^(entrypoints\.[^.]+\.http\.maxheaderbytes|` +
	`serverstransport\.(rootcas|spiffe)|tcpserverstransport\.tls|` +
	`certificatesresolvers\.[^.]+\.(tailscale|acme\.(eab|keytype|preferredchain|profile|cacertificates|caservername)))\b`)

// harmlessOption matches the options that only tune Traefik's own process, connections and telemetry. noticeableOption takes precedence.
var harmlessOption = lazyregexp.New(`^(` + strings.Join([]string{
	`(global|log|accesslog|metrics|tracing|ping|api|pilot|certificatesresolvers|ocsp|ingressclass|(tcp)?serverstransport)\b`,
	`experimental\.(plugins|localplugins|abortonpluginfailure|fastproxy|otlplogs|http3|kubernetesgateway)\b`,
	`entrypoints\.[^.]+\.(transport|observability|http2|http3|udp|reuseport|nodeport|containerport|targetport|appprotocol|asdefault)\b`,
	`entrypoints\.[^.]+\.(allowacmebypass|http\.(maxheaderbytes|tls\.(domains|certresolver)|redirections))\b`,
	`providers\.(providersthrottleduration|file)\b`,
	`providers\.kubernetes(crd|ingress|gateway)($|\.(enabled|allow\w+|ingressendpoint|publishedservice|statusaddress)\b)`,
	`providers\.kubernetes(crd|ingress|gateway)\.(throttleduration|nativelbbydefault|experimentalchannel|strictprefixmatching)$`,
}, "|") + `)`)

func (t *translation) reportUnconverted(in *installation) {
	var harmless []string
	unknown := framework.Settings{}
	for _, key := range in.unreadKeys() {
		unreachable := slices.ContainsFunc(in.entryPoints, func(e *entryPoint) bool {
			return e.publicPort == 0 && strings.HasPrefix(key, "entrypoints."+e.name+".")
		})
		turnedOff := strings.HasSuffix(key, ".enabled") && in.options[key].value == "false"
		option := in.options[key]
		servesPing := key == "ping.entrypoint" && slices.ContainsFunc(in.entryPoints, func(e *entryPoint) bool {
			return e.publicPort != 0 && strings.EqualFold(e.name, option.value)
		})
		switch {
		case unreachable || turnedOff:
			harmless = append(harmless, key)
		case servesPing:
			option.from.Differs("headgate does not answer /ping; change the health checks that use it")
		case noticeableOption.MatchString(key) && option.value != "" && option.value != "false":
			t.DifferAll(option.from, "the option %s is not converted", key)
		case harmlessOption.MatchString(key):
			harmless = append(harmless, key)
		default:
			unknown[key] = framework.Setting{}
		}
	}
	if len(harmless) > 0 {
		in.from.Note("these options of Traefik are not converted: %s", strings.Join(harmless, ", "))
	}
	// Ask the user to review the unknown options, because they might affect access control.
	t.ListUnknown(in.from, unknown, harmlessOption)
}

// The option is a duration or a number of seconds. 0 means no limit, and becomes headgate's maximum of 576h.
func (t *translation) convertResponseTimeout(timeout *option) {
	text := timeout.value
	if _, err := strconv.Atoi(text); err == nil {
		text += "s"
	}
	d, err := time.ParseDuration(text)
	if err == nil && d == 0 {
		t.addSettingValues(timeout.from, readTimeoutKey, "576h")
	} else if d > time.Minute {
		t.addSettingValues(timeout.from, readTimeoutKey, string(*framework.Duration(d)))
	} else if d < time.Minute {
		t.DifferAll(timeout.from, "headgate waits 60s for a response; to fail sooner, set %s", readTimeoutKey)
	}
}

func toCIDRs(list []string) (cidrs []string) {
	for _, text := range list {
		text = strings.TrimSpace(text)
		switch {
		case strings.Contains(text, "/"):
		case strings.Contains(text, ":"):
			text += "/128"
		case strings.Contains(text, "."):
			text += "/32"
		}
		cidrs = append(cidrs, text)
	}
	return cidrs
}
