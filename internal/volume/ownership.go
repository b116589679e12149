package volume

import (
	"context"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/volumeimage"
)

// ownsDirectory reports whether an image owns its directory, which means that the directory's history and snapshot
// schedule may be removed when the image is deleted. The image's metadata record the ownership. An unfinished volume
// without that record owns nothing, because its creation has not configured the directory yet.
func ownsDirectory(image api.Image, metadata map[string]string) bool {
	if _, s := stateOf(image.Image); s == creating && metadata[volumeimage.KeyOwnsDirectory] == "" {
		return false
	}
	return volumeimage.OwnsDirectory(image.UUID, metadata)
}

// ownedBy reports whether an image owns the directory. It considers only the images for which the function selects
// returns true. The deletion of an owning image may also remove the directory's history and snapshot schedule.
func (d directory) ownedBy(ctx context.Context, selects func(image string) bool) (bool, error) {
	images, err := d.images(ctx)
	for _, image := range images {
		if !selects(image.Image) {
			continue
		}
		metadata, err := d.metadata(ctx, handle(image))
		if fault.Ignore(fault.NotFound, err) != nil {
			return false, err
		}
		if ownsDirectory(image, metadata) {
			return true, nil
		}
	}
	return false, err
}

// recordOwnership decides whether a draft, the unfinished image of a new volume, owns its directory, and stores the
// answer in the draft's metadata unless they have one already. The deletion of an owning image may also remove the
// directory's history and snapshot schedule.
//
// It must be called before the new volume's settings are applied. Otherwise the volume's own history or schedule would
// look like one that was there before.
func (d directory) recordOwnership(ctx context.Context, draft string) error {
	metadata, err := d.metadata(ctx, draft)
	if err != nil || metadata[volumeimage.KeyOwnsDirectory] != "" {
		return err
	}
	history, err := api.PastInfo.Call(ctx, d, api.Nothing{})
	if err != nil {
		return err
	}
	status, err := d.status(ctx)
	if err != nil {
		return err
	}

	// A draft owns the directory unless it finds a history or a schedule there that no image owns.
	owns := history.KeepSeconds == 0 && !slices.ContainsFunc(status.Schedules, isOwnSchedule)
	if !owns {
		if owns, err = d.ownedBy(ctx, func(string) bool { return true }); err != nil {
			return err
		}
	}

	image, err := api.ImageInfo.Call(ctx, d, api.ImageRequest{Image: draft})
	if err != nil {
		return err
	}
	return d.setMetadata(ctx, draft, volumeimage.KeyOwnsDirectory, ownershipValue(image, owns))
}

func ownershipValue(image api.Image, owns bool) string {
	if owns {
		return image.UUID
	}
	return volumeimage.Disowned
}

// setOwnership records in the metadata of volumes' images whether they own the directory. It changes only the images
// for which the function selects returns true. The deletion of an owning image may also remove the directory's history
// and snapshot schedule.
func (d directory) setOwnership(ctx context.Context, selects func(image string) bool, owns bool) error {
	images, err := d.images(ctx)
	for _, image := range images {
		if !selects(image.Image) {
			continue
		}
		v, err := d.describe(ctx, image)
		if err == nil && ownsDirectory(image, v.metadata) != owns {
			err = d.setMetadata(ctx, handle(image), volumeimage.KeyOwnsDirectory, ownershipValue(image, owns))
		}
		if fault.Ignore(fault.NotFound, err) != nil {
			return err
		}
	}
	return err
}
