// Exercises the admin API through madmin-go. A failing step exits with its name.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/minio/madmin-go/v3"
)

func must(step string, err error) {
	if err != nil {
		fmt.Printf("%s: %v %+v\n", step, err, madmin.ToErrorResponse(err))
		os.Exit(1)
	}
}

func want(step string, holds bool, found any) {
	if !holds {
		fmt.Printf("%s: %+v\n", step, found)
		os.Exit(1)
	}
}

func client(user, secret string) *madmin.AdminClient {
	found, err := madmin.New(os.Getenv("ENDPOINT"), user, secret, false)
	must("client", err)
	return found
}

func main() {
	madmin.MaxRetry = 1
	ctx, end := context.WithTimeout(context.Background(), 4*time.Minute)
	defer end()
	root := client(os.Getenv("ACCESS_KEY"), os.Getenv("SECRET_KEY"))
	identities(ctx, root)
	keys(ctx, root)
	terraform(ctx, root)
	cluster(ctx, root)
	archives(ctx, root)
	fmt.Println("done")
}

func identities(ctx context.Context, root *madmin.AdminClient) {
	policy := []byte(`{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["s3:GetObject"],"Resource":["arn:aws:s3:::docs/*"]}]}`)
	must("add policy", root.AddCannedPolicy(ctx, "gerda-reads", policy))
	info, err := root.InfoCannedPolicyV2(ctx, "gerda-reads")
	must("policy info", err)
	want("policy info", info.PolicyName == "gerda-reads" && len(info.Policy) > 0, info)
	policies, err := root.ListCannedPolicies(ctx)
	must("list policies", err)
	want("list policies", len(policies["consoleAdmin"]) > 0 && len(policies["gerda-reads"]) > 0, policies)

	must("add user", root.AddUser(ctx, "gerda", "gerda-secret"))
	attached, err := root.AttachPolicy(ctx, madmin.PolicyAssociationReq{Policies: []string{"gerda-reads"}, User: "gerda"})
	must("attach", err)
	want("attach", len(attached.PoliciesAttached) == 1, attached)
	_, err = root.AttachPolicy(ctx, madmin.PolicyAssociationReq{Policies: []string{"gerda-reads"}, User: "gerda"})
	want("attach again", madmin.ToErrorResponse(err).Code == "XMinioAdminPolicyChangeAlreadyApplied", err)
	must("add group", root.UpdateGroupMembers(ctx, madmin.GroupAddRemove{Group: "press", Members: []string{"gerda"}}))
	must("set policy", root.SetPolicy(ctx, "readwrite", "press", true))
	group, err := root.GetGroupDescription(ctx, "press")
	must("group", err)
	want("group", group.Policy == "readwrite" && len(group.Members) == 1, group)
	users, err := root.ListUsers(ctx)
	must("list users", err)
	gerda := users["gerda"]
	want("list users", gerda.PolicyName == "gerda-reads" && gerda.Status == "enabled" && gerda.MemberOf[0] == "press", users)
	must("disable", root.SetUserStatus(ctx, "gerda", madmin.AccountDisabled))
	user, err := root.GetUserInfo(ctx, "gerda")
	must("user info", err)
	want("user info", user.Status == "disabled", user)
	must("enable", root.SetUserStatus(ctx, "gerda", madmin.AccountEnabled))
	_, err = root.GetUserInfo(ctx, "missing")
	want("no user", madmin.ToErrorResponse(err).Code == "XMinioAdminNoSuchUser", err)
	entities, err := root.GetPolicyEntities(ctx, madmin.PolicyEntitiesQuery{Policy: []string{"gerda-reads"}})
	must("entities", err)
	want("entities", entities.PolicyMappings[0].Users[0] == "gerda", entities)
	_, err = client("gerda", "gerda-secret").ListUsers(ctx)
	want("no rights", madmin.ToErrorResponse(err).Code == "AccessDenied", err)
}

func keys(ctx context.Context, root *madmin.AdminClient) {
	later := time.Now().Add(time.Hour).UTC().Truncate(time.Second)
	made, err := root.AddServiceAccount(ctx, madmin.AddServiceAccountReq{
		TargetUser: "gerda", AccessKey: "GERDAKEY", SecretKey: "gerda-key-secret", Name: "backup", Expiration: &later,
		Policy: json.RawMessage(`{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["s3:ListBucket"],"Resource":["arn:aws:s3:::docs"]}]}`),
	})
	must("add key", err)
	want("add key", made.SecretKey == "gerda-key-secret", made)
	found, err := root.InfoServiceAccount(ctx, "GERDAKEY")
	must("key info", err)
	want("key info", found.ParentUser == "gerda" && !found.ImpliedPolicy && found.Expiration.Equal(later), found)
	must("update key", root.UpdateServiceAccount(ctx, "GERDAKEY", madmin.UpdateServiceAccountReq{NewStatus: "off"}))
	bulk, err := root.ListAccessKeysBulk(ctx, nil, madmin.ListAccessKeysOpts{All: true})
	must("list keys", err)
	want("list keys", bulk["gerda"].ServiceAccounts[0].AccountStatus == "off", bulk)
	ofUser, err := root.ListServiceAccounts(ctx, "gerda")
	must("keys of a user", err)
	want("keys of a user", len(ofUser.Accounts) == 1, ofUser)
	access, err := root.InfoAccessKey(ctx, "GERDAKEY")
	must("access key info", err)
	want("access key info", access.AccessKey == "GERDAKEY" && access.UserProvider == "builtin", access)
}

// Makes the calls of MinIO's Terraform provider in its order, and checks the messages that it matches.
func terraform(ctx context.Context, root *madmin.AdminClient) {
	none := json.RawMessage("{\n\"Version\": \"\",\n\"Statement\": null\n}")
	must("tf user", root.AddUser(ctx, "tina", "tina-secret"))
	must("tf user secret", root.SetUser(ctx, "tina", "tina-secret-2", madmin.AccountEnabled))
	must("tf group", root.UpdateGroupMembers(ctx, madmin.GroupAddRemove{Group: "tools", Members: []string{}}))
	must("tf group status", root.SetGroupStatus(ctx, "tools", madmin.GroupEnabled))
	must("tf membership", root.UpdateGroupMembers(ctx, madmin.GroupAddRemove{Group: "tools", Members: []string{"tina"}}))
	must("tf policy of a user", root.SetPolicy(ctx, "readwrite", "tina", false))
	info, err := root.GetUserInfo(ctx, "tina")
	must("tf user info", err)
	want("tf user info", info.PolicyName == "readwrite" && info.MemberOf[0] == "tools", info)
	must("tf no policy of a user", root.SetPolicy(ctx, "", "tina", false))
	made, err := root.AddServiceAccount(ctx, madmin.AddServiceAccountReq{Policy: none, TargetUser: "tina"})
	must("tf service account", err)
	must("tf service account off", root.UpdateServiceAccount(ctx, made.AccessKey, madmin.UpdateServiceAccountReq{NewStatus: "off", NewPolicy: none}))
	account, err := root.InfoServiceAccount(ctx, made.AccessKey)
	must("tf service account info", err)
	want("tf service account info", account.ImpliedPolicy && account.AccountStatus == "off", account)
	must("tf no service account", root.DeleteServiceAccount(ctx, made.AccessKey))
	must("tf no membership", root.UpdateGroupMembers(ctx, madmin.GroupAddRemove{Group: "tools", Members: []string{"tina"}, IsRemove: true}))
	_, err = root.AttachPolicy(ctx, madmin.PolicyAssociationReq{Policies: []string{"readonly"}, Group: "tools"})
	must("tf before a group goes", err)
	must("tf no group", root.UpdateGroupMembers(ctx, madmin.GroupAddRemove{Group: "tools", Members: []string{}, IsRemove: true}))
	_, err = root.GetGroupDescription(ctx, "tools")
	want("tf group is gone", err != nil && strings.Contains(err.Error(), "group does not exist"), err)
	must("tf no user", root.RemoveUser(ctx, "tina"))
	_, err = root.InfoCannedPolicyV2(ctx, "nothing")
	want("tf policy is gone", madmin.ToErrorResponse(err).Code == "XMinioAdminNoSuchPolicy", err)
}

func cluster(ctx context.Context, root *madmin.AdminClient) {
	info, err := root.ServerInfo(ctx)
	must("info", err)
	want("info", info.Mode == "online" && info.Backend.OnlineDisks > 0 && info.Servers[0].State == "online", info)
	storage, err := root.StorageInfo(ctx)
	must("storage info", err)
	want("storage info", len(storage.Disks) > 0 && storage.Backend.Type == madmin.Erasure, storage)
	_, err = root.DataUsageInfo(ctx)
	must("data usage", err)
	heal, err := root.BackgroundHealStatus(ctx)
	must("heal status", err)
	want("heal status", len(heal.Sets) > 0 && len(heal.Sets[0].Disks) > 0, heal)
	done, err := root.ServiceAction(ctx, madmin.ServiceActionOpts{Action: madmin.ServiceActionRestart, DryRun: true})
	must("service restart", err)
	want("service restart", len(done.Results) == len(info.Servers) && done.DryRun, done)
	metrics, err := madmin.NewMetricsClientWithOptions(os.Getenv("ENDPOINT"), &madmin.Options{})
	must("metrics client", err)
	families, err := metrics.GetMetrics(ctx, "cluster")
	must("metrics", err)
	want("metrics", len(families) > 10, len(families))
	account, err := root.AccountInfo(ctx, madmin.AccountOpts{})
	must("account info", err)
	want("account info", len(account.Buckets) > 0 && account.Buckets[0].Access.Write, account)
	scraper, err := madmin.NewMetricsClient(os.Getenv("ENDPOINT"), os.Getenv("ACCESS_KEY"), os.Getenv("SECRET_KEY"), false)
	must("scraper", err)
	withBuckets, err := scraper.BucketMetrics(ctx)
	must("bucket metrics", err)
	named := false
	for _, family := range withBuckets {
		named = named || family.Name == "minio_bucket_usage_total_bytes"
	}
	want("bucket metrics", named, len(withBuckets))
}

func archives(ctx context.Context, root *madmin.AdminClient) {
	archive, err := root.ExportIAM(ctx)
	must("export", err)
	again, err := root.ImportIAMV2(ctx, archive)
	must("import", err)
	want("import", len(again.Added.Users) == 0, again)
	must("remove key", root.DeleteServiceAccount(ctx, "GERDAKEY"))
	must("remove user", root.RemoveUser(ctx, "gerda"))
	must("remove group", root.UpdateGroupMembers(ctx, madmin.GroupAddRemove{Group: "press", IsRemove: true}))
	must("remove policy", root.RemoveCannedPolicy(ctx, "gerda-reads"))
	archive, err = os.Open(os.Getenv("ARCHIVE"))
	must("archive", err)
	must("import theirs", root.ImportIAM(ctx, io.NopCloser(archive)))
	users, err := root.ListUsers(ctx)
	must("imported", err)
	want("imported", users["carla"].Status == "enabled", users)
}
