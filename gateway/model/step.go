package model

// Step is optional work on the requests of a route, such as CORS or authentication. A route has at most one step of each kind; the
// proxy runs the kinds in a fixed order. Steps are never changed, so routes may share them.
type Step interface {
	// Kind names the module in lua/headgate/steps that runs the step.
	Kind() string
}

// StepOf returns the step of type S in a list.
func StepOf[S Step](steps []Step) (step S, found bool) {
	for _, s := range steps {
		if step, found = s.(S); found {
			break
		}
	}
	return step, found
}

// AllOptional reports whether none of the steps keeps clients out, so that a route may be served without them while it waits for
// its profile. A step says so by having the method optional.
func AllOptional(steps []Step) bool {
	for _, s := range steps {
		if rules, ok := s.(Rules); ok && !rules.Restricts && !rules.Routes && len(rules.Program.Paths.Send)+len(rules.Program.Paths.Input) == 0 {
			continue // the backend may trust a request header that they set
		}
		if headers, ok := s.(RequestHeaders); ok && len(headers.Edits) > 0 {
			return false
		}
		if _, ok := s.(interface{ optional() }); !ok {
			return false
		}
	}
	return true
}
