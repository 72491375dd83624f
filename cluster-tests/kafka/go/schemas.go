package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os/signal"
	"reflect"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
)

// useRegistry registers a new version in each round and reads it back, until it gets SIGTERM. Then it tries the other calls.
func useRegistry(urls, subject string) {
	client, err := sr.NewClient(sr.URLs(strings.Split(urls, ",")...))
	check(err)
	ctx := context.Background()
	running, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	money, err := client.CreateSchema(ctx, "money", sr.Schema{Schema: `{"type":"fixed","name":"Money","size":8}`})
	check(err)
	references := []sr.SchemaReference{{Name: "Money", Subject: money.Subject, Version: money.Version}}
	schemaWith := func(field string) sr.Schema {
		text := `{"type":"record","name":"R","fields":[{"name":"total","type":"Money"},%s]}`
		return sr.Schema{Schema: fmt.Sprintf(text, field), References: references}
	}
	var last sr.SubjectSchema
	for round := 1; running.Err() == nil; round++ {
		schema := schemaWith(fmt.Sprintf(`{"name":"f%d","type":"int","default":0}`, round))
		last, err = client.CreateSchema(ctx, subject, schema)
		check(err)
		same(last.Version, round)
		byID, err := client.SchemaByID(ctx, last.ID)
		check(err)
		same(byID, schema)
		found, err := client.LookupSchema(ctx, subject, schema)
		check(err)
		same(found.ID, last.ID)
		fmt.Println(round)
		time.Sleep(50 * time.Millisecond)
	}

	byGUID, err := client.SchemaByGUID(ctx, last.GUID)
	check(err)
	same(byGUID.Schema, last.Schema)
	users, err := client.SchemaReferences(ctx, "money", 1)
	check(err)
	same(len(users), last.Version)
	all, err := client.AllSchemas(sr.WithParams(ctx, sr.SubjectPrefix(subject), sr.LatestOnly))
	check(err)
	same(all, []sr.SubjectSchema{last})
	breaking := schemaWith(`{"name":"needed","type":"int"}`)
	verdict, err := client.CheckCompatibility(sr.WithParams(ctx, sr.Verbose), subject, -1, breaking)
	check(err)
	same(verdict.Is || !strings.Contains(verdict.Messages[0], "field needed"), false)
	_, err = client.CreateSchema(ctx, subject, breaking)
	// The library has 409 for this, the code of older registries.
	refused(err, &sr.Error{Code: 40901})
	check(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0].Err)
	same(client.Compatibility(ctx, subject)[0].Level, sr.CompatNone)
	check(client.ResetCompatibility(ctx, subject)[0].Err)
	check(client.SetMode(ctx, sr.ModeReadOnly, subject)[0].Err)
	refused(client.DeleteSchema(ctx, subject, 1, sr.SoftDelete), sr.ErrOperationNotPermitted)
	check(client.ResetMode(ctx, subject)[0].Err)
	refused(client.DeleteSchema(ctx, "money", 1, sr.SoftDelete), sr.ErrReferenceExists)
	for _, how := range []sr.DeleteHow{sr.SoftDelete, sr.HardDelete} {
		versions, err := client.DeleteSubject(ctx, subject, how)
		check(err)
		same(len(versions), last.Version)
	}
	_, err = client.SchemaByID(ctx, last.ID)
	// A follower serves the id until it has applied the deletion.
	for end := time.Now().Add(30 * time.Second); err == nil && time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		_, err = client.SchemaByID(ctx, last.ID)
	}
	refused(err, sr.ErrSchemaNotFound)
}

func same(got, want any) {
	if !reflect.DeepEqual(got, want) {
		log.Panicf("got %v, want %v", got, want)
	}
}

func refused(err error, want *sr.Error) {
	var response *sr.ResponseError
	if !errors.As(err, &response) || response.ErrorCode != want.Code {
		log.Panicf("got %v, want %v", err, want)
	}
}
