package journal

import (
	"context"

	"tidemark/internal/proto/api"
	"tidemark/services/journal/internal/clones"
)

// newCopier connects a copier of clones to the other parts of the directory, which must exist.
func (od *openDirectory) newCopier() *clones.Copier {
	return clones.New(clones.Config{
		Copy: od.Copy, Catalog: od.catalog(), Jobs: od.res.backups.Jobs, Ops: od.operations, Filler: od.filler, SourceTimeout: od.timeouts().CloneSilence,
		Replaced: func() bool {
			may, is := od.replaced()
			return may || is
		},
	})
}

// copyImage answers [api.ImageCopy].
func (od *openDirectory) copyImage(ctx context.Context, r api.ImageCopyRequest) (api.ClonedImage, error) {
	cloned, err := od.clones.Copy(ctx, r)
	return cloned, od.res.wrapWithDirectory(err)
}
