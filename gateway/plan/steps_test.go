package plan_test

import (
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/plan"
)

type guardStep struct{}

func (guardStep) Kind() string { return "guard" }

// A route that waits for the profile that runs steps does without CORS, but not without access control.
func TestPostponedSteps(t *testing.T) {
	with := func(steps ...model.Step) *model.Model {
		return &model.Model{Hosts: []*model.Host{{Routes: []*model.Route{{Steps: steps, Profile: model.Profile{Steps: len(steps) > 0}}}}}}
	}
	for served, m := range map[bool]*model.Model{true: with(model.CORS{}), false: with(model.CORS{}, guardStep{})} {
		next, _ := plan.Postpone(m, with(), func(p model.Profile) bool { return p.Steps })
		if r := next.Hosts[0].Routes[0]; (r.Unavailable == "") != served || len(r.Steps) > 0 {
			t.Errorf("want served: %t, got %+v", served, r)
		}
	}
}
