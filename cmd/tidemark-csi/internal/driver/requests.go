package driver

// This file reads requests and chooses the codes of errors.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

// sizeUnit is that to which the size of a volume is rounded up.
const sizeUnit = 4 << 10

// codeOf returns the gRPC code of an error. The sidecars take Aborted, Unavailable, DeadlineExceeded and Canceled to mean
// that the work may still be going on, and any other code to mean that it has ended.
func codeOf(err error) codes.Code {
	if s, ok := status.FromError(err); ok {
		return s.Code()
	}
	switch {
	case errors.Is(err, volume.ErrSize):
		return codes.OutOfRange
	case errors.Is(err, context.Canceled):
		return codes.Canceled
	}
	switch fault.CodeOf(err) {
	case fault.Usage:
		return codes.InvalidArgument
	case fault.NotFound:
		return codes.NotFound
	case fault.Exists:
		return codes.AlreadyExists
	case fault.Busy, fault.ReadOnly, fault.NotPrimary, fault.SplitBrain, fault.VersionMismatch:
		return codes.FailedPrecondition
	case fault.NoSpace:
		return codes.ResourceExhausted
	case fault.Denied:
		return codes.PermissionDenied
	case fault.NotReady, fault.NoQuorum, fault.Fenced, fault.Timeout:
		return codes.Unavailable
	default:
		return codes.Internal
	}
}

func required(field, value string) error {
	if value == "" {
		return fault.New(fault.Usage, "the request has no %s", field)
	}
	return nil
}

func requiredPath(field, path string) error {
	if !filepath.IsAbs(path) {
		return fault.New(fault.Usage, "the request's %s is not an absolute path: %q", field, path)
	}
	return nil
}

// access is a way of using a volume.
type access struct {
	block      bool
	fileSystem string // empty: the volume's own
	options    []string
	readOnly   bool
	manyNodes  bool
	onePod     bool
}

// accessOf translates a CSI volume capability into the way in which the volume is to be used. It fails if the driver
// supports that capability for no volume.
func accessOf(c *csi.VolumeCapability) (access, error) {
	a := access{block: c.GetBlock() != nil, fileSystem: c.GetMount().GetFsType(), options: c.GetMount().GetMountFlags()}
	if !a.block && c.GetMount() == nil {
		return a, fault.New(fault.Usage, "the request has no volume capability with an access type")
	}
	switch mode := c.GetAccessMode().GetMode(); mode {
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER:
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER:
		a.onePod = true
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY:
		a.readOnly = true
	case csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY:
		a.readOnly = true
		a.manyNodes = true
	case csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER:
		a.manyNodes = true
	default:
		return a, fault.New(fault.Usage, "the access mode %s is not supported", mode)
	}
	switch {
	case a.manyNodes && !a.block:
		return a, fault.New(fault.Usage, "a file system is mounted at one node: ask for ReadWriteOnce, or for volumeMode Block")
	case a.fileSystem != "" && a.fileSystem != volume.Ext4 && a.fileSystem != volume.XFS:
		return a, fault.New(fault.Usage, "file system %.40q: it is ext4 or xfs", a.fileSystem)
	}
	return a, nil
}

func (a access) manyWriters() bool { return a.manyNodes && !a.readOnly }

// check returns an error if a volume cannot be used in this way. shared says whether the volume was created for several
// writers.
func (a access) check(shared bool) error {
	switch {
	case shared && !a.block:
		return fault.New(fault.Usage, "a shared volume has no protection against a second mount, so it needs volumeMode Block")
	case !shared && a.manyWriters():
		return fault.New(fault.Usage, "the volume was not created for several writers")
	}
	return nil
}

// checkOffered returns an error unless a volume supports all of the capabilities. shared says whether the volume is
// created for several writers.
func checkOffered(shared bool, capabilities []*csi.VolumeCapability) error {
	for _, c := range capabilities {
		a, err := accessOf(c)
		if err != nil {
			return err
		}
		if err := a.check(shared); err != nil {
			return err
		}
	}
	return nil
}

// ownParameters returns a class's parameters without those that the sidecars add.
func ownParameters(all map[string]string) map[string]string {
	own := maps.Clone(all)
	maps.DeleteFunc(own, func(key, _ string) bool { return strings.HasPrefix(key, "csi.storage.k8s.io/") })
	return own
}

// optionsOf translates a CreateVolume request, including the parameters of its storage class, into the options of the
// new volume.
func optionsOf(req *csi.CreateVolumeRequest) (volume.Options, error) {
	if len(req.GetVolumeCapabilities()) == 0 || len(req.GetMutableParameters()) > 0 {
		return volume.Options{}, fault.New(fault.Usage, "the request needs a volume capability, and can have no mutable parameters")
	}
	o, err := volume.ParseOptions(ownParameters(req.GetParameters()))
	if err != nil {
		return o, fmt.Errorf("parameters of the storage class: %w", err)
	}
	if o.Size != 0 || o.From != "" {
		return o, fault.New(fault.Usage, "a storage class cannot set size or from: a claim does")
	}
	if o.Schedule.Freeze {
		return o, fault.New(fault.Usage, "a storage class cannot set freeze: the driver's nodes run no freezer")
	}

	for _, c := range req.GetVolumeCapabilities() {
		a, err := accessOf(c)
		if err != nil {
			return o, err
		}
		o.Shared = o.Shared || a.manyWriters()
		o.FileSystem = cmp.Or(a.fileSystem, o.FileSystem)
	}
	if o.Size, err = sizeIn(req.GetCapacityRange()); err != nil {
		return o, err
	}
	if source := req.GetVolumeContentSource(); source != nil {
		o.From = source.GetSnapshot().GetSnapshotId() + source.GetVolume().GetVolumeId() // only one of them is set
		if err := required("id of its source", o.From); err != nil {
			return o, err
		}
	}
	if o.Size, err = mountableSize(o, req); err != nil {
		return o, err
	}
	return o, checkOffered(o.Shared, req.GetVolumeCapabilities())
}

// sizeIn chooses a volume size in a capacity range: the smallest multiple of sizeUnit that has the required bytes or,
// if the range has only a limit, the largest multiple within the limit. It returns zero if the range has neither bound.
func sizeIn(r *csi.CapacityRange) (uint64, error) {
	if r.GetRequiredBytes() < 0 || r.GetLimitBytes() < 0 {
		return 0, fault.New(fault.Usage, "the capacity range is negative")
	}
	least := uint64(r.GetRequiredBytes())
	most := uint64(r.GetLimitBytes())
	units := (least + sizeUnit - 1) / sizeUnit // rounded up
	if units == 0 {                            // the range has only a limit, if anything
		units = most / sizeUnit
	}
	size := units * sizeUnit
	if most > 0 && (size == 0 || size > most) {
		return 0, fault.New(fault.Usage, "%w: no multiple of %d is between %d and %d", volume.ErrSize, sizeUnit, least, most)
	}
	return size, nil
}

func fits(r *csi.CapacityRange, size uint64) bool {
	return size >= uint64(r.GetRequiredBytes()) && (r.GetLimitBytes() == 0 || size <= uint64(r.GetLimitBytes()))
}

// pageOf returns one page of a list that is sorted by id, and the token for the next page, or "" after the last page. A
// token is the last id of the previous page, so it stays valid while the list changes. An empty token asks for the
// first page, and an entriesMax of 0 sets no limit.
func pageOf[T any](all []T, idOf func(T) string, token string, entriesMax int32) (page []T, next string, _ error) {
	switch {
	case entriesMax < 0:
		return nil, "", fault.New(fault.Usage, "max_entries is negative")
	case token != "" && !strings.Contains(token, "/"): // the id of every volume and snapshot contains a slash
		return nil, "", status.Errorf(codes.Aborted, "%.128q is not a token of this driver", token)
	}
	page = slices.DeleteFunc(all, func(entry T) bool { return idOf(entry) <= token })
	if entriesMax == 0 || len(page) <= int(entriesMax) {
		return page, "", nil
	}
	return page[:entriesMax], idOf(page[entriesMax-1]), nil
}

// volumeIn returns the volume of a snapshot's id, or a volume's own id.
func volumeIn(id string) volume.ID {
	name, _, _ := strings.Cut(id, "@")
	return volume.ID(name)
}
