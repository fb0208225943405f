package composetest

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/gateway/translate/ingress"
)

// World is a fake cluster for tests: a set of objects that the test edits, and a Builder that turns them into the proxy's
// configuration. It starts with a GatewayClass named "us", which headgate controls. Methods identify an object as "Kind namespace/name",
// and panic on invalid YAML. For example:
//
//	w := NewWorld()
//	w.Spec("Gateway shop/web", "gatewayClassName: us", "listeners: [{name: http, protocol: HTTP, port: 80}]")
//	result := w.Build()
type World struct {
	Options  compose.Options
	Snapshot *snapshot.Snapshot
	// Origin, if set, marks new objects as coming from a manifest file, for example "site.yaml:1".
	Origin string
	// ClockOffset is added to Now(), which is a fixed date, to get the time of a build.
	ClockOffset time.Duration

	builder  *compose.Builder
	putCount int64 // the number of calls of Put
}

// NewWorld returns a World that serves Ingresses on port 80, and assigns addresses to Gateways starting at 192.0.2.10.
func NewWorld() *World {
	w := &World{Options: Defaults(), Snapshot: &snapshot.Snapshot{}}
	w.Options.Sources = append(w.Options.Sources, gatewayapi.Source{ControllerNames: []string{"headgate.io/ingress"}})
	w.Options.Listeners = []model.Listener{{Scheme: model.HTTP, Address: netip.MustParseAddrPort("0.0.0.0:80")}}
	w.Options.Addresses.Pools = []ipam.Pool{
		{Name: "edge", Ranges: []ipam.Range{{First: netip.MustParseAddr("192.0.2.10"), Last: netip.MustParseAddr("192.0.2.99")}}},
	}
	w.Spec("GatewayClass us", "controllerName: headgate.io/ingress")
	return w
}

// UseACME configures automatic certificates. Call it before the first Build.
func (w *World) UseACME(a claim.ACME) {
	w.Options.ACME = a

	// Each source has its own copy of the settings. The sources are stored by value, so each must be put back after the change.
	const ingressIndex, gatewayIndex = 0, 1
	ingressSource := w.Options.Sources[ingressIndex].(ingress.Source)
	ingressSource.ACME = a
	w.Options.Sources[ingressIndex] = ingressSource

	gatewaySource := w.Options.Sources[gatewayIndex].(gatewayapi.Source)
	gatewaySource.ACME = a
	w.Options.Sources[gatewayIndex] = gatewaySource
}

func parseObjectName(kindAndName string) (snapshot.List, snapshot.Key) {
	kindName, rest, _ := strings.Cut(kindAndName, " ")
	kind, _ := snapshot.KindNamed(kindName)
	if namespace, name, found := strings.Cut(rest, "/"); found {
		return kind.List, snapshot.Key{Namespace: namespace, Name: name}
	}
	return kind.List, snapshot.Key{Name: rest}
}

// Spec creates or replaces an object from the entries of its spec, in YAML's flow style.
func (w *World) Spec(name string, entries ...string) snapshot.Object {
	return w.Apply(name, "spec: {"+strings.Join(entries, ", ")+"}")
}

func (w *World) Apply(name, text string) snapshot.Object {
	kindAccessor, _ := parseObjectName(name)
	apiObject := kindAccessor.New()
	if err := yaml.UnmarshalStrict([]byte(text), apiObject); err != nil {
		panic(fmt.Sprintf("%s: %v\n%s", name, err, text))
	}
	o, err := kindAccessor.Trim(apiObject)
	if err != nil {
		panic(err)
	}
	w.Put(name, o)
	return o
}

// Put stores an object, or deletes it if o is nil. Each call gives the object a higher metadata.generation. A new object gets a later
// creation time than all existing objects, and a replaced object keeps its creation time.
func (w *World) Put(name string, o snapshot.Object) {
	kindAccessor, key := parseObjectName(name)
	w.putCount++
	if o != nil {
		*o.Metadata() = snapshot.Meta{
			Key: key, Generation: w.putCount, Created: Now().Add(time.Duration(w.putCount) * time.Second), Origin: w.Origin,
			AwaitedFinalizer: o.Metadata().AwaitedFinalizer,
		}
		if old := kindAccessor.Find(w.Snapshot, key); old != nil {
			o.Metadata().Created = old.Metadata().Created
		}
	}
	snapshotCopy := *w.Snapshot // Edit a copy, because the Builder compares the new snapshot with the previous one.
	w.Snapshot = &snapshotCopy
	kindAccessor.Patch(w.Snapshot, map[snapshot.Key]snapshot.Object{key: o})
}

// Build builds the current objects. It reuses the Builder of the previous call with its caches, as the daemon does.
func (w *World) Build() *compose.Result {
	if w.builder == nil {
		w.builder = compose.New(w.Options)
	}
	return w.buildWith(w.builder)
}

// ReportTakenUDP simulates other programs that use UDP ports of the host. Call it only after a Build.
func (w *World) ReportTakenUDP(taken map[netip.AddrPort]compose.TakenPort) {
	w.builder.ReportTakenUDP(taken)
}

// FromScratch does a full build without caches, for comparison with the last Build. It keeps the Builder's other state,
// such as the last valid version of an object that has become invalid.
func (w *World) FromScratch() *compose.Result { return w.buildWith(w.builder.WithOptions(w.Options)) }

// Restart simulates a restart of the daemon: a new Builder gets only the state that is stored on disk. It returns that state.
func (w *World) Restart() compose.PersistentState {
	stored, err := json.Marshal(w.builder.PersistentState())
	if err != nil {
		panic(err)
	}
	var state compose.PersistentState
	if err := json.Unmarshal(stored, &state); err != nil {
		panic(err)
	}
	w.builder = compose.New(w.Options)
	w.builder.Restore(state)
	return state
}

// buildWith builds the snapshot. The daemon lets the proxy check new regular expressions, so buildWith simulates a proxy. That proxy
// rejects every regex that contains the word "broken".
func (w *World) buildWith(b *compose.Builder) *compose.Result {
	r := b.Build(w.Snapshot, Now().Add(w.ClockOffset))
	if len(r.UnvalidatedRegexes) == 0 {
		return r
	}
	compileErrors := map[string]string{}
	for _, pattern := range r.UnvalidatedRegexes {
		compileErrors[pattern] = ""
		if strings.Contains(pattern, "broken") {
			compileErrors[pattern] = "missing parenthesis"
		}
	}
	b.StoreRegexVerdicts(compileErrors)
	return b.Build(w.Snapshot, Now().Add(w.ClockOffset))
}
