// Command outside copies its input into a new image, and prints what it reads back. TestProgramOutsideTheCheckout
// builds it in a module of its own.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"

	"tidemark/client"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	c := must(client.Open(client.Config{Data: "data", Sites: []client.Site{{URL: os.Args[1]}}}))
	dir := must(c.Directory(ctx, "vms/prod"))
	if _, err := dir.Size(ctx, "disk0"); errors.Is(err, fs.ErrNotExist) {
		must(0, dir.Create(ctx, "disk0", 1<<20))
	}
	image := must(dir.Open(ctx, "disk0"))
	n := must(io.Copy(io.NewOffsetWriter(image.WriterAt(ctx), 0), os.Stdin))
	fmt.Printf("%s", must(io.ReadAll(io.NewSectionReader(image.ReaderAt(ctx), 0, n))))
	must(0, image.Close(ctx))
	dir.Close()
	must(0, c.Close(ctx))
}
