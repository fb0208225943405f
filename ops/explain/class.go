package explain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// chooseClass finds the Ingress class with addresses of its own at which the request arrives. It returns false for a shared address.
// Without an address in the question it stands in for DNS: it takes a class that has the host, unless the shared addresses have it, too.
func (e *explainer) chooseClass() (model.Class, bool) {
	classes := e.Settings.Classes
	owners := e.classesWithHost()
	chosen := classes.ReachedBy(e.asked.to)
	if !e.asked.to.IsValid() && len(owners) > 0 && !e.sharedAddressesHaveHost() {
		chosen = owners[0].Name
	}
	for _, other := range owners {
		if other.Name != chosen {
			e.hint("class %s has host %s on %s; --address %[3]s explains a request there", other.Name, e.asked.hostName(), other.Addresses[0])
		}
	}
	if chosen != "" && e.sharedAddressesHaveHost() {
		e.hint("the shared addresses have host %s, but class %s serves only its own Ingresses", e.asked.hostName(), chosen)
	}
	e.Class = string(chosen)
	return classes.Named(chosen), chosen != ""
}

// classesWithHost lists the classes that have the host of the request, by its name or by a wildcard.
func (e *explainer) classesWithHost() []model.Class {
	return slices.DeleteFunc(slices.Clone(e.Settings.Classes), func(c model.Class) bool {
		return e.ingressHost(e.asked.hostName(), c.Name) == nil
	})
}

func (e *explainer) sharedAddressesHaveHost() bool {
	if e.Result == nil || len(e.Settings.Classes) == 0 {
		return false
	}
	name := model.HostName(e.asked.hostName())
	onListener := func(h *model.Host) bool { return h.Listener != "" && h.Name == name }
	return e.ingressHost(string(name), "") != nil || slices.ContainsFunc(e.Result.Model.Hosts, onListener)
}

// ingressHost returns the host of Ingresses that has a name or its wildcard in a class, or nil.
func (e *explainer) ingressHost(name string, class model.ClassName) *model.Host {
	if e.Result == nil {
		return nil
	}
	hosts := e.Result.Model.Hosts
	_, parent, _ := strings.Cut(name, ".")
	return cmp.Or(hostOf(hosts, model.HostName(name).In(class)), hostOf(hosts, model.HostName("*."+parent).In(class)))
}

// arrivalInClass returns the listener that gets the request on an address of a class.
func (e *explainer) arrivalInClass(class model.Class) (model.Listener, bool) {
	if slices.Contains(class.Addresses, e.asked.to) {
		class.Addresses = []netip.Addr{e.asked.to}
	}
	listeners := class.Listeners(e.Listeners)
	if !e.asked.nobody {
		listeners = slices.DeleteFunc(listeners, func(l model.Listener) bool { return l.Address.Addr().Is4() != e.asked.client.Is4() })
	}
	l, ok := e.asked.listener(listeners)
	if ok && e.asked.nobody {
		e.asked.client = nobody(l.Address.Addr())
		e.Request.Client = e.asked.client.String()
	}
	return l, ok
}

// sharedListeners leaves out the listeners that are bound to the address of a class.
func (e *explainer) sharedListeners() []model.Listener {
	return slices.DeleteFunc(slices.Clone(e.Listeners), func(l model.Listener) bool { return e.Settings.Classes.At(l.Address.Addr()) != "" })
}
