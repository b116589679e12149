package client_test

import (
	"context"
	"fmt"
	"log"

	"tidemark/client"
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func Example() {
	url, folder, _, stop := exampleSite()
	defer stop()
	ctx := context.Background()

	c, err := client.Open(client.Config{Data: folder, Sites: []client.Site{{URL: url}}})
	check(err)
	dir, err := c.Directory(ctx, "vms/prod")
	check(err)
	check(dir.Create(ctx, "disk0", 1<<30))
	image, err := dir.Open(ctx, "disk0")
	check(err)

	check(image.Write(ctx, []byte("first"), 0))
	check(dir.Snapshot(ctx, "disk0", "monday"))
	check(image.Write(ctx, []byte("later"), 0))
	check(image.Close(ctx))

	for _, name := range []string{"disk0@monday", "disk0"} {
		image, err := dir.OpenReadOnly(ctx, name)
		check(err)
		text := make([]byte, 5)
		check(image.Read(ctx, text, 0))
		check(image.Close(ctx))
		fmt.Printf("%s: %s\n", name, text)
	}
	dir.Close()
	check(c.Close(ctx))
	// Output:
	// disk0@monday: first
	// disk0: later
}

func ExampleCode() {
	url, folder, _, stop := exampleSite()
	defer stop()
	ctx := context.Background()
	c, err := client.Open(client.Config{Data: folder, Sites: []client.Site{{URL: url}}})
	check(err)
	dir, err := c.Directory(ctx, "vms/prod")
	check(err)

	check(dir.Create(ctx, "disk0", 1<<30))
	fmt.Println(client.Code(dir.Create(ctx, "disk0", 1<<30)))
	check(dir.Rename(ctx, "disk0", "root"))
	fmt.Println(client.Code(dir.Remove(ctx, "disk0")))

	dir.Close()
	check(c.Close(ctx))
	// Output:
	// exists
	// not_found
}

// A client that has lost its right to an image closes it, and decides by what it finds there whether to go on.
func ExampleEvicted() {
	url, folder, evict, stop := exampleSite()
	defer stop()
	ctx := context.Background()
	c, err := client.Open(client.Config{Data: folder, Sites: []client.Site{{URL: url}}})
	check(err)
	dir, err := c.Directory(ctx, "vms/prod")
	check(err)
	check(dir.Create(ctx, "disk0", 1<<30))
	image, err := dir.Open(ctx, "disk0")
	check(err)

	evict(c.ID()) // tidemark client evict vms/prod ID

	if err := image.Flush(ctx); client.Evicted(err) {
		fmt.Println(err)
		check(image.Close(ctx))
		image, err = dir.Open(ctx, "disk0")
		check(err)
	}
	fmt.Println(image.Write(ctx, []byte("again"), 0))

	check(image.Close(ctx))
	dir.Close()
	check(c.Close(ctx))
	// Output:
	// image vms/prod/disk0 must be reopened: an operator has evicted it
	// <nil>
}
