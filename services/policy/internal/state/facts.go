package state

import "tidemark/events"

// The methods below build the facts that the rows of the owner's table publish.

func (v *view) place() events.Fact { return v.placeAs(v.d.Intent.Role) }

func (v *view) placeMaster() events.Fact { return v.placeAs(events.Master) }

func (v *view) placeAs(role events.Role) events.Fact {
	node := v.choose(role)
	if v.cluster.governs() && node != v.owner.Node {
		return v.cluster.passTo(node, role)
	}
	return v.owner.mapTo(node, role)
}

func (v *view) placeAtCopy() events.Fact {
	return v.owner.mapTo(v.bestCopyNode(events.Master), events.Master)
}

func (v *view) placeAtComplete() events.Fact {
	return v.owner.mapTo(v.completeCopyNode(events.Slave), events.Slave)
}

func (v *view) placeElsewhere() events.Fact {
	return v.owner.mapTo(v.leastLoadedNode(events.Slave, v.owner.Node), events.Slave)
}

func (v *view) acquire() events.Fact {
	f := v.owner.acquire()
	if v.owner.Role == events.Master && v.promotes() {
		f.Promote, f.Above = events.TagPromoted, v.forgottenTag()
		if v.d.Intent.Force {
			f.Promote = events.TagForced
		}
		if v.d.Rescue.Above > 0 { // a resync may have replaced the rescue's tags by lower ones
			f.Above = max(f.Above, v.a.Tag)
		}
	}
	if r := v.d.Rescue; v.owner.Role == events.Master && v.a.Tag < r.Above { // no owner has claimed a tag since
		f.Above, f.Rescued = max(f.Above, r.Above), f.Promote == ""
		f.Reset = f.Rescued && r.Reset
	}
	f.Elsewhere = f.Role == events.Slave && v.hasCopyElsewhere(f.Node)
	if f.Role == events.Slave {
		f.History = v.history()
	}
	if r := v.d.Resync; v.owner.Role == events.Slave && r.Wanted > 0 {
		f.Resync, f.KeepRefused = r.Wanted, r.KeepRefused
	}
	return f
}

func (v *view) releaseHost() events.Fact {
	f := v.owner.releaseOf(v.owner.host())
	f.KeepAll = v.d.Intent.Role == events.Master && v.d.Intent.Force
	return f
}

func (v *view) demote() events.Fact {
	f := v.owner.releaseOf(v.owner.host())
	f.Demote = true
	return f
}

// demoteTarget demotes a directory whose host died, possibly after demoting it but before acknowledging that. The
// directory is not acquired first, because an owner would accept writes.
func (v *view) demoteTarget() events.Fact {
	target, _ := v.owner.target()
	f := v.owner.release(target, events.Master)
	f.Demote = true
	return f
}

func (v *view) removeFromHost() events.Fact {
	f := v.owner.releaseOf(v.owner.anyHost())
	f.Remove, f.IfEmpty = true, v.d.IfEmpty
	return f
}

func (v *view) removeCopy() events.Fact {
	target, _ := v.owner.target()
	f := v.owner.release(target, v.owner.Role)
	f.Remove, f.IfEmpty = true, v.d.IfEmpty
	return f
}

// removeOtherCopy requests that a former host's node delete its copy.
func (v *view) removeOtherCopy() events.Fact {
	other, role, _ := v.otherCopy()
	f := v.owner.release(other, role)
	f.Remove = true
	return f
}

func (v *view) forget() events.Fact {
	return &events.DirectoryForgotten{Directory: v.d.ID, Pool: v.d.Name.Pool, At: v.now}
}

func (v *view) refuseRemoval() events.Fact {
	f := v.owner.failure()
	return &events.RemovalRefused{
		Directory: v.d.ID, Pool: v.d.Name.Pool,
		Operation: f.Assignment.Operation, Code: string(f.Code), Message: f.Message, At: v.now,
	}
}

// refuseRoleChange restores the directory's previous role.
func (v *view) refuseRoleChange() events.Fact {
	f := v.owner.failure()
	role, message := events.Slave, f.Message
	if v.d.Intent.Role == events.Slave {
		role = events.Master
	} else if node := v.deadNodeWithCompleteCopy(); node != "" && v.noCompleteCopy(f) {
		message += "; the complete one is at node " + node + ", which does not run its journal service: start it"
	}
	return &events.RoleChangeRefused{
		Directory: v.d.ID, Pool: v.d.Name.Pool, Role: role,
		Operation: f.Assignment.Operation, Code: string(f.Code), Message: message, At: v.now,
	}
}

// requestOf returns the request in a fact, if there is one.
func requestOf(fact events.Fact) (Request, bool) {
	switch f := fact.(type) {
	case *events.AcquireRequested:
		return Request{Assignment: f.Assignment, Promote: f.Promote != "", Resync: f.Resync, At: f.At}, true
	case *events.ReleaseRequested:
		return Request{Assignment: f.Assignment, Release: true, Demote: f.Demote, Remove: f.Remove, Discard: f.Discard, At: f.At}, true
	}
	return Request{}, false
}

func DirectoryOf(fact events.Fact) (id events.DirectoryID, about bool) {
	switch f := fact.(type) {
	case *events.DirectoryCreated:
		return f.Directory, true
	case *events.DirectoryTracked:
		return f.Directory, true
	case *events.DirectoryRemoved:
		return f.Directory, true
	case *events.DirectoryMapped:
		return f.Directory, true
	case *events.DirectoryFenced:
		return f.Directory, true
	case *events.CopyMapped:
		return f.Directory, true
	case *events.CopyUnmapped:
		return f.Directory, true
	case *events.CopyFenced:
		return f.Directory, true
	case *events.PromotionRequested:
		return f.Directory, true
	case *events.DemotionRequested:
		return f.Directory, true
	case *events.RoleChangeRefused:
		return f.Directory, true
	case *events.RemovalRefused:
		return f.Directory, true
	case *events.ResyncRequested:
		return f.Directory, true
	case *events.AcquireRequested:
		return f.Directory, true
	case *events.ReleaseRequested:
		return f.Directory, true
	case *events.AcquireAcknowledged:
		return f.Directory, true
	case *events.ReleaseAcknowledged:
		return f.Directory, true
	case *events.DirectoryMeasured:
		return f.Directory, true
	case *events.ClusterConfigured:
		return f.Directory, true
	case *events.QuorumChanged:
		return f.Directory, true
	case *events.CopyReported:
		return f.Directory, true
	}
	return "", false
}
