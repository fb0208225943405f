package text

import (
	"cmp"

	"headgate/vip/speaker"
)

// The result completes a sentence of `headgate vip status`, such as "it has been active for 1m0s, because …".
func explainReason(reason speaker.Reason) string {
	clauses := map[speaker.Reason]string{
		speaker.Adopted:       "it kept the address during a restart",
		speaker.Vacant:        "the VIP had no owner",
		speaker.OwnerReleased: "the previous owner gave the VIP up",
		speaker.OwnerCrashed:  "the VIP process of the previous owner crashed",
		speaker.OwnerSilent:   "the previous owner stopped sending heartbeats",
		speaker.OwnerUnready:  "the proxy of the previous owner could not serve",
		speaker.HandedOver:    "the VIP was handed over as planned",
		speaker.Joined:        "it joined the hosts that announce the VIP",
		speaker.Started:       "its VIP process started at that time",
		speaker.HigherTerm:    "another host took the VIP more recently",
		speaker.LowerRank:     "a preferred host claimed the VIP, too",
		speaker.DeafRival:     "another host claimed the VIP and could not hear this one",
		speaker.RivalAnswers:  "a preferred host still responded on the address",
		speaker.ProxyNotReady: "its proxy could not serve",
		speaker.LinkDown:      "its link or its BGP sessions went down",
		speaker.KernelRefused: "the kernel refused the address",
		speaker.Released:      "the administrator released the VIP",
		speaker.Stalled:       "its VIP process got no CPU time for too long",
		speaker.Stopped:       "its VIP process was stopped",
	}
	return cmp.Or(clauses[reason], "of the event "+string(reason))
}
