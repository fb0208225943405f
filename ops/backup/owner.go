package backup

import (
	"fmt"
	"io/fs"
	"os/user"
	"strconv"
	"syscall"
)

// Owner is the user and group of a file in a backup. A restore uses the names, because headgate's system users get different IDs on
// each host. It uses a numeric ID only if that ID had no name.
type Owner struct {
	User  string `json:"user"`
	Group string `json:"group"`
	UID   int    `json:"uid"`
	GID   int    `json:"gid"`
}

func ownerOf(info fs.FileInfo) Owner {
	var o Owner
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		o.UID = int(stat.Uid)
		o.GID = int(stat.Gid)
	}
	if u, err := user.LookupId(strconv.Itoa(o.UID)); err == nil {
		o.User = u.Username
	}
	if g, err := user.LookupGroupId(strconv.Itoa(o.GID)); err == nil {
		o.Group = g.Name
	}
	return o
}

// onThisHost returns the owner with the IDs that its names have on this host. An unknown name is an error. Falling back to root would
// be unsafe, because headgate trusts files that root owns as code.
func (o Owner) onThisHost() (Owner, error) {
	if o.User != "" {
		u, err := user.Lookup(o.User)
		if err != nil {
			return o, fmt.Errorf("its owner %q is not a user of this host; install the headgate package, or create the user", o.User)
		}
		o.UID, _ = strconv.Atoi(u.Uid) // always a number on Linux
	}
	if o.Group != "" {
		g, err := user.LookupGroup(o.Group)
		if err != nil {
			return o, fmt.Errorf("its group %q does not exist on this host; install the headgate package, or create the group", o.Group)
		}
		o.GID, _ = strconv.Atoi(g.Gid) // always a number on Linux
	}
	return o, nil
}
