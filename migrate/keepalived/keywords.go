package keepalived

import "strings"

// This file lists the keywords of keepalived.conf that have no counterpart in headgate, with the message that the import prints for each.
// The keys of the tables are lists of keywords, separated by spaces.

// remark is the kind and the message of the finding for a keyword. An empty remark means that nothing is reported, because the keyword is
// converted elsewhere, or because headgate behaves that way anyway.
type remark struct {
	kind    Kind
	message string
}

// option describes a keyword that can follow a virtual IP address, such as "scope" in "192.0.2.10 scope link".
type option struct {
	kind         Kind
	message      string
	argCount     int    // 0 or 1
	neutralValue string // the argument that matches headgate's behaviour, and so needs no finding
}

func expandKeywords(table map[string]remark) map[string]remark {
	all := make(map[string]remark, len(table))
	for names, r := range table {
		for name := range strings.FieldsSeq(names) {
			all[name] = r
		}
	}
	return all
}

// Messages that several keywords share. LVS (Linux Virtual Server) is keepalived's load balancer.
const (
	msgAnnouncements  = "left out: headgate announces a VIP 0, 20, 100 and 500 ms after taking it, and then every 30 s"
	msgOwnProtocol    = "left out: headgate uses its own protocol instead of VRRP"
	msgProcessSetting = "left out: this setting only affects keepalived's own processes"
	msgUseNotify      = "left out: headgate sends no email; send it from a vip.notify program, or alert on headgate_vip_transitions_total"
	msgNoLVS          = "left out: headgate does not support LVS; use vip.controlPlane for Kubernetes API servers, " +
		"and a Service of type LoadBalancer for any other TCP or UDP port"
	msgUseNetworkConfig = "left out: headgate moves only addresses; put routes and rules into the host's network configuration, " +
		"or set them from a vip.notify program"
	msgNoVirtualMAC = "left out: headgate uses no virtual MAC address; " +
		"a VIP uses the MAC address of its interface, and each move is announced by ARP or NDP"
	msgAlwaysAccepts = "left out: the owner of a VIP always accepts traffic to it, because the proxy listens there"
)

func topKeywords() map[string]remark {
	return expandKeywords(map[string]remark{
		"virtual_server virtual_server_group SSL": {LeftOut, msgNoLVS},
		"static_ipaddress static_routes static_rules": {LeftOut, "left out: put static addresses, routes and rules into the host's network " +
			"configuration"},
		"track_file vrrp_track_file bfd_instance": {LeftOut, "left out: headgate tracks no files or BFD sessions; " +
			"let your own check run 'headgate drain --force' and 'headgate undrain'"},
		"track_group":              {Note, "left out: this setting only applies to static addresses, which are not imported"},
		"garp_group":               {Note, msgAnnouncements},
		"interface_up_down_delays": {Differs, "left out: a VIP moves as soon as its link is down, and returns after vip.preemptDelay"},
		"linkbeat_interfaces linkbeat_use_polling": {Note, "left out: headgate gets the link state from the kernel, without polling"},
		"net_namespace net_namespace_ipvs": {
			LeftOut, "left out: run headgate-vip.service in that namespace (NetworkNamespacePath= in a drop-in)",
		},
		"namespace_with_ipsets instance use_pid_dir child_wait_time":               {Note, msgProcessSetting},
		"vrrp_script vrrp_track_process vrrp_instance vrrp_sync_group global_defs": {}, // converted elsewhere
		"include_check": {Note, "left out: this command always reports an included file that it cannot read"},
		"process_names process_name vrrp_process_name checker_process_name bfd_process_name": {Note, msgProcessSetting},
		"notification_email smtp_server": {LeftOut, msgUseNotify},
		"virtual_ipaddress virtual_ipaddress_excluded unicast_peer track_interface " +
			"track_script": {LeftOut, "left out: this keyword is only valid inside a vrrp_instance"},
	})
}

func globalKeywords() map[string]remark {
	return expandKeywords(map[string]remark{
		"router_id": {Note, "left out: headgate identifies a host by its hostname; to use another unique name, set gossip.host"},
		"notification_email notification_email_from smtp_server smtp_helo_name smtp_connect_timeout smtp_alert " +
			"smtp_alert_vrrp": {Differs, msgUseNotify},
		"smtp_alert_checker checker_log_all_failures no_email_faults no_checker_emails " +
			"rs_init_notifies": {Note, "left out: this setting only applies to email or LVS, which headgate does not support"},
		// A valid default_interface is converted, so this message is only for an invalid name.
		"default_interface":                  {LeftOut, "the value is not a valid interface name; set vip.interface"},
		"script_user enable_script_security": {Note, "left out: vip.notify runs as the user of the VIP process, without a shell"},
		"notify_fifo notify_fifo_script vrrp_notify_fifo vrrp_notify_fifo_script": {
			LeftOut, "left out: headgate has no notification FIFO; write to yours from a vip.notify program",
		},
		"lvs_notify_fifo lvs_notify_fifo_script fifo_write_vrrp_states_on_reload " +
			"vrrp_notify_priority_changes": {Note, "left out: this setting only applies to notification FIFOs, which headgate does not have"},
		"startup_script shutdown_script": {
			LeftOut, "left out: write ExecStartPre= or ExecStopPost= into a drop-in of headgate-vip.service",
		},
		"startup_script_timeout shutdown_script_timeout": {Note, "left out: this setting only applies to startup and shutdown scripts, " +
			"which are not imported"},
		"vrrp_strict": {Differs, msgAlwaysAccepts + "; the other checks of strict mode do not apply, because headgate does not use VRRP"},
		"vrrp_iptables vrrp_ipsets nftables nftables_priority nftables_counters nftables_ifindex": {
			Differs, "left out: headgate adds no firewall rules to block traffic to VIPs",
		},
		"lvs_sync_daemon lvs_timeouts lvs_flush lvs_flush_on_stop": {LeftOut, msgNoLVS},
		"vrrp_startup_delay": {Differs, "left out: at startup, the VIP process first listens for other hosts, " +
			"and takes a VIP only when the proxy is ready"},
		"enable_snmp_vrrp enable_snmp_checker enable_snmp_rfc enable_snmp_rfcv2 enable_snmp_rfcv3 enable_traps snmp_socket enable_dbus " +
			"dbus_service_name": {LeftOut, "left out: headgate has no SNMP or D-Bus interface; " +
			"use vip.metricsListen (Prometheus) or 'headgate vip status -o json'"},
		"vrrp_rt_priority vrrp_priority max_auto_priority min_auto_priority_delay vrrp_no_swap vrrp_cpu_affinity " +
			"vrrp_rlimit_rttime": {Note, "left out: the VIP process uses the real-time scheduler if it has permission (vip.realtime)"},
		"vrrp_garp_master_delay vrrp_garp_master_repeat vrrp_garp_lower_prio_delay vrrp_garp_lower_prio_repeat vrrp_garp_master_refresh " +
			"vrrp_garp_master_refresh_repeat vrrp_garp_interval vrrp_gna_interval vrrp_min_garp vrrp_garp_extra_if": {
			Note, msgAnnouncements,
		},
		"vrrp_version vrrp_mcast_group4 vrrp_mcast_group6 vrrp_check_unicast_src vrrp_skip_check_adv_addr vrrp_lower_prio_no_advert " +
			"vrrp_higher_prio_send_advert vrrp_down_timer_adverts log_unknown_vrids disable_local_igmp": {Note, msgOwnProtocol},
		"vmac_prefix vmac_addr_prefix": {Note, msgNoVirtualMAC},
		"dynamic_interfaces":           {Note, "left out: headgate always allows interfaces to appear and disappear"},
		"checker_cpu_affinity checker_no_swap checker_priority checker_rlimit_rttime checker_rt_priority bfd_cpu_affinity bfd_no_swap " +
			"bfd_priority bfd_rlimit_rttime bfd_rt_priority": {Note, msgProcessSetting},
		"process_names process_name vrrp_process_name checker_process_name bfd_process_name instance net_namespace net_namespace_ipvs " +
			"use_pid_dir child_wait_time linkbeat_use_polling": {Note, msgProcessSetting},
		"config_save_dir tmp_config_directory data_use_instance include_check random_seed reload_check_config reload_file reload_repeat " +
			"reload_time_file umask": {Note, msgProcessSetting},
		"vrrp_netlink_cmd_rcv_bufs vrrp_netlink_cmd_rcv_bufs_force vrrp_netlink_monitor_rcv_bufs vrrp_netlink_monitor_rcv_bufs_force " +
			"vrrp_rx_bufs_policy vrrp_rx_bufs_multiplier": {Note, msgProcessSetting},
		"lvs_netlink_cmd_rcv_bufs lvs_netlink_cmd_rcv_bufs_force lvs_netlink_monitor_rcv_bufs lvs_netlink_monitor_rcv_bufs_force " +
			"nftables_ipvs nftables_ipvs_priority nftables_ipvs_start_fwmark": {Note, "left out: this setting only applies to LVS, " +
			"which headgate does not support"},
		"process_monitor_rcv_bufs process_monitor_rcv_bufs_force": {Note, msgProcessSetting},
	})
}

func instanceKeywords() map[string]remark {
	return expandKeywords(map[string]remark{
		"authentication auth_type auth_pass": {
			Differs,
			"the password is not imported or shown; headgate's hosts authenticate each other with gossip.keyFile, " +
				"which you create with 'headgate gossip genkey'",
		},
		"advert_int": {
			Note, "left out: headgate sends a heartbeat every 50 ms (vip.heartbeat), and treats a host as down after three missed heartbeats " +
				"(vip.misses)",
		},
		"garp_master_delay garp_master_repeat garp_lower_prio_delay garp_lower_prio_repeat garp_master_refresh garp_master_refresh_repeat " +
			"garp_extra_if": {Note, msgAnnouncements},
		"version native_ipv6 mcast_dst_ip unicast_ttl check_unicast_src unicast_fault_no_peer old_unicast_checksum down_timer_adverts " +
			"lower_prio_no_advert higher_prio_send_advert skip_check_adv_addr kernel_rx_buf_size": {Note, msgOwnProtocol},
		"use_vmac use_vmac_addr vmac_xmit_base use_ipvlan": {Differs, msgNoVirtualMAC},
		"dont_track_primary": {Differs, "left out: a host always gives up the VIPs of an interface whose link is down"},
		"track_src_ip":       {Note, "left out: if a host loses its address, the other hosts notice that anyway"},
		"vrf": {LeftOut, "left out: headgate does not support VRFs; " +
			"the hosts must be able to reach each other outside a VRF"},
		"track_file track_bfd": {LeftOut, "left out: headgate tracks no files or BFD sessions; " +
			"let your own check run 'headgate drain --force' and 'headgate undrain'"},
		"virtual_routes virtual_rules": {LeftOut, msgUseNetworkConfig},
		"promote_secondaries": {Note, "left out: if the kernel removes a VIP together with another address, " +
			"headgate adds the VIP again"},
		"accept preempt debug linkbeat_use_polling global_tracking": {},
		"no_accept":   {Differs, msgAlwaysAccepts},
		"strict_mode": {Differs, msgAlwaysAccepts + "; the other checks of strict mode do not apply, because headgate does not use VRRP"},
		"smtp_alert":  {Differs, msgUseNotify},
		"notify_deleted notify_master_rx_lower_pri": {LeftOut, "left out: headgate has no such event; " +
			"'headgate help vip.notify' describes the states that it reports"},
		"notify_priority_changes": {Note, "left out: this setting only applies to notification FIFOs, " +
			"which headgate does not have"},
		"lvs_sync_daemon_interface lvs_sync_daemon": {LeftOut, msgNoLVS},
		"sync_group_tracking_weight":                {Note, "left out: headgate does not change priorities by weights"},
	})
}

// addressOptions returns the options that can follow an address, except for dev, which is translated.
func addressOptions() map[string]option {
	return map[string]option{
		"brd":       {kind: Note, message: "left out: a VIP needs no broadcast address", argCount: 1},
		"broadcast": {kind: Note, message: "left out: a VIP needs no broadcast address", argCount: 1},
		"scope":     {kind: Differs, message: "left out: a VIP always has global scope", argCount: 1, neutralValue: "global"},
		"label":     {kind: Note, message: "left out: headgate adds VIPs without a label", argCount: 1},
		"peer": {
			kind: LeftOut, message: "left out: a VIP cannot have a peer address; " +
				"add a route to the peer to the host's network configuration", argCount: 1,
		},
		"use_vmac":      {kind: Differs, message: msgNoVirtualMAC},
		"home":          {kind: Note, message: "left out: this option is only for Mobile IPv6"},
		"-nodad":        {kind: Note, message: "left out: headgate checks for a duplicate address before it takes a VIP"},
		"nodad":         {kind: Note, message: "left out: headgate checks for a duplicate address before it takes a VIP"},
		"mngtmpaddr":    {kind: Note, message: "left out: the kernel creates no temporary addresses from a VIP"},
		"noprefixroute": {}, // a VIP adds a route only where the host has none
		"autojoin":      {kind: LeftOut, message: "left out: this option is for multicast addresses, and a VIP is unicast"},
		"no_track":      {kind: Differs, message: "left out: if a VIP is deleted from the interface, headgate always adds it again"},
		"preferred_lft": {
			kind: Differs,
			message: "left out: headgate always marks an IPv6 VIP as deprecated, so that the host does not use it as a source address; " +
				"an IPv4 VIP is a normal address", argCount: 1, neutralValue: "0",
		},
		"track_group": {kind: Note, message: "left out: this option is only for static addresses", argCount: 1},
	}
}
