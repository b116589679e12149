package overview

import (
	"slices"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// NodeFault is a fault of the site's NATS, with the first node that has reported it.
type NodeFault struct {
	api.NATSFault
	Node string
}

// addNATSFaults records the NATS faults in a host's report. All hosts check the same servers, so it skips the faults
// that another host has already reported.
func (r *Reports) addNATSFaults(report api.Report) {
	for _, f := range report.NATSFaults {
		if !slices.ContainsFunc(r.NATSFaults, func(known NodeFault) bool { return known.Kind == f.Kind && known.Of == f.Of }) {
			r.NATSFaults = append(r.NATSFaults, NodeFault{f, report.Node})
		}
	}
}

// subject names the server or the stream.
func (f NodeFault) subject() string {
	switch {
	case f.Kind == api.StreamUnsafe:
		return "stream " + f.Of
	case f.Kind == api.LinkBroken:
		return "link " + f.Of
	case f.Of == "":
		return "nats cluster"
	}
	return "nats " + f.Of
}

func (f NodeFault) warning() Warning {
	switch f.Kind {
	case api.ServerSilent:
		return Warn(condition.ServerSilent, Named(f.subject()), "it is down or cut off, as node "+f.Node+" sees it: "+f.Cause,
			hints.Do("start that NATS server, or repair the network to it"))
	case api.ServerUnsynced:
		return Warn(condition.ServerNotSyncing, Named(f.subject()), "it does not sync, so a power cut can lose flushed writes: "+f.Cause,
			hints.Do("correct that setting to sync_interval: always, and restart it; in a cluster, one server at a time"))
	case api.LinkBroken:
		return Warn(condition.LinkBroken, Named(f.subject()), f.Cause,
			hints.Do("check the network and the firewalls between their cluster ports; they reconnect by themselves"))
	case api.StreamUnsafe:
		return Warn(condition.StreamUnsafe, Named(f.subject()), "it can lose what it has acknowledged: "+f.Cause,
			hints.Do("see its settings with `nats stream info "+f.Of+"`, and change them back"))
	default:
		return Warn(condition.ServerNotSyncing, Named(f.subject()), "nothing shows node "+f.Node+" that every server syncs: "+f.Cause,
			hints.Do("restart the nodes one by one with the monitoring URLs of all NATS servers in --nats-monitor"))
	}
}

func (r Reports) natsWarnings() (found []Warning) {
	for _, f := range r.NATSFaults {
		found = append(found, f.warning())
	}
	return found
}

// hidesSettings reports whether w warns that a NATS server does not sync, and that server is silent now, so that its
// settings cannot be checked.
func (r Reports) hidesSettings(w Warning) bool {
	return w.Condition == condition.ServerNotSyncing &&
		slices.ContainsFunc(r.NATSFaults, func(f NodeFault) bool { return f.Kind == api.ServerSilent && w.Subject == Named(f.subject()) })
}
