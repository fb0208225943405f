package config

import (
	"net/netip"
	"time"

	"headgate/gateway/model"
)

// Reach says how this host gets to the pods.
type Reach struct {
	Mode           model.ReachMode `mapstructure:"mode"`
	Routes         bool            `mapstructure:"routes"`
	VXLAN          bool            `mapstructure:"vxlan"`
	VXLANPort      int             `mapstructure:"vxlanPort"`
	PodCIDRs       []netip.Prefix  `mapstructure:"podCIDRs"`
	WatchNodes     bool            `mapstructure:"watchNodes"`
	ProbeInterval  Duration        `mapstructure:"probeInterval"`
	ConnectTimeout Duration        `mapstructure:"connectTimeout"`
	Drain          Duration        `mapstructure:"drain"`
}

func defaultReach() Reach {
	return Reach{
		Mode: model.ReachAuto, Routes: true, VXLAN: true, VXLANPort: 8472, WatchNodes: true, ProbeInterval: Duration(10 * time.Second),
		ConnectTimeout: Duration(500 * time.Millisecond), Drain: Duration(time.Minute),
	}
}

func (v *checker) reach(r *Reach) {
	oneOf(v, "reach.mode", r.Mode, model.ReachModes()...)
	within(v, "reach.vxlanPort", r.VXLANPort, 1, 65535)
	within(v, "reach.probeInterval", r.ProbeInterval, Duration(100*time.Millisecond), Duration(10*time.Minute))
	within(v, "reach.connectTimeout", r.ConnectTimeout, Duration(10*time.Millisecond), Duration(time.Minute))
	within(v, "reach.drain", r.Drain, Duration(100*time.Millisecond), Duration(24*time.Hour))
}
