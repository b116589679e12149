package store

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"tidemark/internal/base/vfs"
)

// parcelDirectory is the identity of a parcel's own store. Its file gets no label, because it is to become another layer's.
const parcelDirectory = "parcel"

// labelOf returns the label of a data file: DIRECTORY/N.img.
func (f *layerFiles) labelOf(path string) string {
	return string(f.directory) + "/" + filepath.Base(path)
}

// label writes an extended attribute to a layer's data file that names its directory and the file's own name, so that
// exchanged files are noticed. Checksum files get no label, because their content ties them to their data file.
func (f *layerFiles) label(path string) {
	if strings.HasSuffix(path, layerSuffix) && f.directory != parcelDirectory && f.access == readWrite {
		vfs.SetLabel(path, f.labelOf(path))
	}
}

// checkLabels returns an error if a data file was made for another layer, as after two files were exchanged together
// with their checksum files. It tells that by the file's label, an extended attribute with its directory and original
// name. Files without a label get one.
//
// shares is true if the store has ever shared files with another directory. Labels of other directories are then
// accepted.
func (ls *layerStore) checkLabels(shares bool) error {
	var wrong, unlabelled []string
	for _, id := range slices.Sorted(maps.Keys(ls.byID)) {
		l := ls.byID[id]
		if !l.needsFiles() {
			continue
		}
		path := layerPath(ls.files.dir, l.number)
		label := vfs.Label(path)
		directory, name, _ := strings.Cut(label, "/")
		switch {
		case label == ls.files.labelOf(path):
		case label == "":
			unlabelled = append(unlabelled, path)
		case directory == string(ls.files.directory):
			wrong = append(wrong, filepath.Base(path)+" was written as "+name)
		case !shares:
			wrong = append(wrong, filepath.Base(path)+" was written as "+name+" of directory "+directory)
		}
	}
	if len(wrong) > 0 {
		named := strings.Join(wrong[:min(len(wrong), namedFilesMax)], ", ")
		return corrupt("files in %s belong to other layers: %s; give each its own name back, together with its %s file",
			filepath.Join(ls.files.dir, layersFolder), named, checksumSuffix)
	}

	for _, path := range unlabelled {
		// A hard-linked file stays without a label, because another directory that shares it may have made it.
		if linked, err := ls.files.Linked(path); err == nil && !linked {
			ls.files.label(path)
		}
	}
	return nil
}

// namedFilesMax is how many files a message or a record names.
const namedFilesMax = 8
