package explain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// chooseClass returns false if the request arrives at a shared address.
//
// If the user gave no destination address, chooseClass guesses the result of DNS. It prefers the shared addresses if they serve the
// hostname, and otherwise takes the first class that serves it.
func (e *explainer) chooseClass() (model.Class, bool) {
	classes := e.Settings.Classes
	servingClasses := e.classesWithHost()
	chosen := classes.ReachedBy(e.input.destination)
	destinationOmitted := !e.input.destination.IsValid()
	if destinationOmitted && len(servingClasses) > 0 && !e.sharedAddressesHaveHost() {
		chosen = servingClasses[0].Name
	}
	for _, other := range servingClasses {
		if other.Name != chosen {
			e.addHint("class %s has host %s on %s; use --address %[3]s to explain a request to that address",
				other.Name, e.input.hostName(), other.Addresses[0])
		}
	}
	if chosen != "" && e.sharedAddressesHaveHost() {
		e.addHint("the shared addresses have host %s, but class %s serves only its own Ingresses", e.input.hostName(), chosen)
	}
	e.Class = string(chosen)
	return classes.Named(chosen), chosen != ""
}

func (e *explainer) classesWithHost() []model.Class {
	return slices.DeleteFunc(slices.Clone(e.Settings.Classes), func(c model.Class) bool {
		return e.ingressHost(e.input.hostName(), c.Name) == nil
	})
}

// sharedAddressesHaveHost reports whether an Ingress or a Gateway listener serves the request's hostname on the shared addresses. It
// returns false if no class has dedicated addresses, because the question does not arise then.
func (e *explainer) sharedAddressesHaveHost() bool {
	if e.Result == nil || len(e.Settings.Classes) == 0 {
		return false
	}
	name := model.HostName(e.input.hostName())
	onListener := func(h *model.Host) bool { return h.Listener != "" && h.Name == name }
	return e.ingressHost(string(name), "") != nil || slices.ContainsFunc(e.Result.Model.Hosts, onListener)
}

// The class "" stands for the shared addresses.
func (e *explainer) ingressHost(name string, class model.ClassName) *model.Host {
	if e.Result == nil {
		return nil
	}
	hosts := e.Result.Model.Hosts
	_, parent, _ := strings.Cut(name, ".")
	exactHost := findHost(hosts, model.HostName(name).InClass(class))
	wildcardHost := findHost(hosts, model.HostName("*."+parent).InClass(class))
	return cmp.Or(exactHost, wildcardHost)
}

func (e *explainer) findClassListener(class model.Class) (model.Listener, bool) {
	if slices.Contains(class.Addresses, e.input.destination) {
		class.Addresses = []netip.Addr{e.input.destination}
	}
	listeners := class.Listeners(e.Listeners)
	if !e.input.clientOmitted {
		listeners = slices.DeleteFunc(listeners, func(l model.Listener) bool { return l.Address.Addr().Is4() != e.input.client.Is4() })
	}
	l, ok := e.input.chooseListener(listeners)
	if ok && e.input.clientOmitted {
		e.input.client = placeholderIP(l.Address.Addr())
		e.Request.Client = e.input.client.String()
	}
	return l, ok
}

func (e *explainer) sharedListeners() []model.Listener {
	return slices.DeleteFunc(slices.Clone(e.Listeners), func(l model.Listener) bool { return e.Settings.Classes.At(l.Address.Addr()) != "" })
}
