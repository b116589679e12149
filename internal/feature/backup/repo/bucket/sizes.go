package bucket

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"github.com/minio/minio-go/v7"
)

// ListSizes implements [repo.Sizer].
func (s *s3) ListSizes(ctx context.Context, prefix string, match func(string) bool, each func(string, uint64)) error {
	return s.list(ctx, prefix, func(name string, object minio.ObjectInfo) {
		if match(name) {
			each(name, uint64(max(object.Size, 0)))
		}
	})
}

// ListSizes implements [repo.Sizer]. A file whose size cannot be read because of an I/O error is reported as empty.
func (f *folder) ListSizes(ctx context.Context, prefix string, match func(string) bool, each func(string, uint64)) error {
	var names []string
	err := f.List(ctx, prefix, func(name string) {
		if match(name) {
			names = append(names, name)
		}
	})
	for _, name := range names {
		info, err := call(ctx, f, func() (fs.FileInfo, error) { return os.Stat(f.path(name)) })
		switch {
		case err == nil:
			each(name, uint64(info.Size()))
		case errors.Is(err, syscall.EIO): // one bad inode must not stop all backups
			each(name, 0)
		case !errors.Is(err, fs.ErrNotExist):
			return err
		}
	}
	return err
}
