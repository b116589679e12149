package volume

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/volumeimage"
)

// workPrefix begins the names of the snapshots that this package takes for the length of one call. No name from
// [SnapshotName] begins with it.
const workPrefix = volumeimage.WorkPrefix

// Snapshot describes a snapshot of a volume.
type Snapshot struct {
	ID      SnapshotID
	Volume  ID     // which may be deleted
	Name    string // see [SnapshotName]
	Size    uint64 // bytes
	Created time.Time
}

// foundSnapshot is a snapshot as the site has just shown it.
type foundSnapshot struct {
	Snapshot
	of       found
	uuid     string
	position events.Position
}

func (v found) describeSnapshot(s api.Snapshot) foundSnapshot {
	id := SnapshotID(string(v.ID) + "@" + s.Snapshot)
	return foundSnapshot{
		ID: id, Volume: v.ID, Name: s.Snapshot, Size: s.Size, Created: s.Created.Time(),
		of:       v,
		uuid:     s.UUID,
		position: s.Position,
	}
}

// fileSystem returns the type of the snapshot's file system, or "" if it has none or the type is unknown. If the volume
// was created with the option for a file system, that option is the answer. Otherwise fileSystem reads the snapshot's
// first bytes.
func (s foundSnapshot) fileSystem(ctx context.Context) (string, error) {
	if s.of.FileSystem != "" || s.Size < headBytes {
		return s.of.FileSystem, nil
	}
	head, err := s.of.dir.read(ctx, api.ContentName{Image: handle(s.of.image), Snapshot: s.uuid}, headBytes)
	if err != nil {
		// A NATS server with its own list of users may deny the read. The type then stays unknown until the first mount.
		return "", fault.Ignore(fault.Denied, err)
	}
	return recognise(head, s.Size).fileSystem, nil
}

// fullName returns the name that commands take for the snapshot.
func (s foundSnapshot) fullName() string { return s.of.image.Name + "@" + s.Name }

// volumeSnapshots lists the snapshots of the directory's volumes, including deleted volumes. If the parameter only is
// not empty, the list is limited to the volumes whose image has that name, or had it before the deletion.
func (d directory) volumeSnapshots(ctx context.Context, only string) ([]foundSnapshot, error) {
	for {
		all, err := d.tryVolumeSnapshots(ctx, only)
		if fault.CodeOf(err) != fault.NotFound || errors.Is(err, errRemoved) {
			return all, err
		}
		// An image was renamed or removed meanwhile. Its snapshots may still exist.
		if !wait.Sleep(ctx, pollInterval) {
			return nil, ctx.Err()
		}
	}
}

// tryVolumeSnapshots makes one attempt to list the snapshots of the directory's volumes, including deleted volumes. If
// the parameter only is not empty, the list is limited to the volumes whose image has or had that name. It leaves out
// unfinished volumes, and the temporary snapshots that this package takes for its own work.
func (d directory) tryVolumeSnapshots(ctx context.Context, only string) (all []foundSnapshot, _ error) {
	images, err := d.images(ctx)
	if err != nil {
		return nil, err
	}
	for _, image := range images {
		base, state := stateOf(image.Image)
		selected := only == "" || base == only
		if image.Snapshots == 0 || !selected {
			continue
		}
		if state == creating || nameIn(d.name, base) == "" { // it is no volume, nor was one
			continue
		}
		v, err := d.describe(ctx, image)
		if errors.Is(err, errForeign) {
			continue
		}
		if err != nil {
			return nil, err
		}
		listed, err := d.snapshots(ctx, handle(image))
		if err != nil {
			return nil, err
		}
		for _, s := range listed {
			if !strings.HasPrefix(s.Snapshot, workPrefix) {
				all = append(all, v.describeSnapshot(s))
			}
		}
	}
	return all, nil
}

// compareSnapshots orders snapshots by id. Among snapshots with the same id, it puts first the snapshot to which the id
// refers.
//
// Ids can be equal because a volume and deleted volumes of the same name can each have a snapshot of the same name. The
// id then refers to the snapshot of the existing volume, or else to the latest snapshot. A snapshot of the whole
// directory covers several of these volumes at the same time. The id then refers to the snapshot of the newest volume,
// because the older volumes were already deleted at that time.
func compareSnapshots(a, b foundSnapshot) int {
	_, stateA := stateOf(a.of.image.Image)
	_, stateB := stateOf(b.of.image.Image)
	return cmp.Or(
		cmp.Compare(a.ID, b.ID),
		cmp.Compare(stateA, stateB),               // a present volume first
		cmp.Compare(b.position, a.position),       // then the latest snapshot
		cmp.Compare(b.of.image.ID, a.of.image.ID), // then the newest volume
	)
}

// findSnapshots returns the snapshots called name of all volumes, existing or deleted, whose image is or was called
// image. All of them have the same id, and the snapshot to which that id refers comes first. It fails with not_found if
// there is no such snapshot.
func (d directory) findSnapshots(ctx context.Context, image, name string) ([]foundSnapshot, error) {
	all, err := d.volumeSnapshots(ctx, image)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(s foundSnapshot) bool { return s.Name != name })
	if len(all) == 0 {
		return nil, errNoSnapshot(SnapshotID(d.name.Join(image) + "@" + name))
	}
	slices.SortFunc(all, compareSnapshots)
	return all, nil
}

func (d directory) findSnapshot(ctx context.Context, image, name string) (foundSnapshot, error) {
	all, err := d.findSnapshots(ctx, image, name)
	if err != nil {
		return foundSnapshot{}, err
	}
	return all[0], nil
}

func (s *Site) findSnapshot(ctx context.Context, id SnapshotID) (snapshot foundSnapshot, _ error) {
	volume, name := id.split()
	err := s.inDirectory(ctx, volume, func(d directory, image string) (err error) {
		snapshot, err = d.findSnapshot(ctx, image, name)
		return err
	})
	if fault.CodeOf(err) == fault.NotFound {
		err = errNoSnapshot(id)
	}
	return snapshot, err
}

// GetSnapshot describes a snapshot.
func (s *Site) GetSnapshot(ctx context.Context, id SnapshotID) (Snapshot, error) {
	snapshot, err := s.findSnapshot(ctx, id)
	return snapshot.Snapshot, err
}

// Snapshots lists the snapshots of a volume, or of all volumes if id is empty, sorted by id. They include those of
// schedules. A volume that does not exist has none.
func (s *Site) Snapshots(ctx context.Context, id ID) ([]Snapshot, error) {
	var listed []foundSnapshot
	var err error
	if id == "" {
		listed, err = gather(ctx, s.nc, "", func(d directory) ([]foundSnapshot, error) { return d.volumeSnapshots(ctx, "") })
	} else {
		err = s.inDirectory(ctx, id, func(d directory, image string) (err error) {
			listed, err = d.volumeSnapshots(ctx, image)
			return err
		})
	}
	slices.SortFunc(listed, compareSnapshots)
	listed = slices.CompactFunc(listed, func(a, b foundSnapshot) bool { return a.ID == b.ID })
	all := lists.Map(listed, func(one foundSnapshot) Snapshot { return one.Snapshot })
	return all, fault.Ignore(fault.NotFound, err)
}

// CreateSnapshot takes a snapshot of a volume, or returns the one that the volume has of that name.
func (s *Site) CreateSnapshot(ctx context.Context, id ID, name string) (Snapshot, error) {
	if err := checkName("snapshot", name); err != nil {
		return Snapshot{}, err
	}
	v, err := s.find(ctx, id)
	if err != nil {
		return Snapshot{}, err
	}
	name = SnapshotName(name)
	snapshot, err := v.dir.findSnapshot(ctx, v.image.Image, name)
	if fault.CodeOf(err) == fault.NotFound {
		if err = v.takeSnapshot(ctx, name); err == nil {
			snapshot, err = v.dir.findSnapshot(ctx, v.image.Image, name)
		}
	}
	// The snapshot may belong to a deleted volume of the same name. A new snapshot would take over its id, which a caller
	// may still hold.
	if err == nil && snapshot.of.image.ID != v.image.ID {
		return Snapshot{}, fault.New(fault.Exists, "another volume of the same name has the snapshot %s: choose another name",
			snapshot.fullName())
	}
	return snapshot.Snapshot, err
}

// takeSnapshot takes a snapshot of the volume. It refuses while a format of the volume is unfinished, because a volume
// that is cloned from the snapshot could not tell the half-made file system from a user's data.
func (v found) takeSnapshot(ctx context.Context, name string) error {
	if v.halfFormatted() {
		return fault.New(fault.NotReady, "volume %s is being formatted: if that was interrupted, mount it once", v.ID)
	}
	return v.dir.takeSnapshot(ctx, handle(v.image), name)
}
