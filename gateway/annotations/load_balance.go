package annotations

import "headgate/gateway/model"

const algorithmValues = `"adaptive" (in turn, but a busy pod gets fewer requests), ` +
	`"round_robin" (strictly in turn, by weight), "least_conn" (fewest requests in flight), ` +
	`"p2c" (the less loaded of two random ones), ` +
	`"ewma" (the faster of two random ones, by response time) or "random"`

func algorithms() []string {
	return []string{
		string(model.Adaptive), string(model.RoundRobin), string(model.LeastConnections),
		string(model.PowerOfTwo), string(model.EWMA), string(model.Random),
	}
}

func loadBalance() Annotation {
	return Annotation{
		Name: "load-balance",
		Doc: "The load-balancing algorithm. round_robin and ewma come from ingress-nginx, and headgate adds the others. upstream-hash-by " +
			"overrides this annotation, and affinity overrides both.",
		Values:  algorithmValues,
		Default: "headgate.io/load-balance of the Service, else the setting upstreams.loadBalance (adaptive)",
		Example: "ewma",
		Risk:    Low,
		Scope:   Paths,
		Parse:   Word(algorithms(), func(v *Values, word string) { v.balancing().Algorithm = model.Algorithm(word) }),
	}
}

func serviceLoadBalance() Annotation {
	return Annotation{
		Name:    "load-balance",
		Doc:     "How an endpoint is picked. The annotations load-balance, upstream-hash-by and affinity of an Ingress take precedence.",
		Values:  algorithmValues,
		Default: "the setting upstreams.loadBalance (adaptive)",
		Example: "p2c",
		Risk:    Low,
		Scope:   Service,
		Parse:   Word(algorithms(), func(v *Values, word string) { v.balancing().Algorithm = model.Algorithm(word) }),
	}
}
