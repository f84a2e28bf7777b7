"""Providers across the upgrade of a server that starts with state machine version 10."""
import os
import subprocess

from fixtures import ENDPOINT, ROOT, allow, fails, new_role, new_user, policy
from oidc_server import provider

create = new_user(allow("iam:*")).iam.create_open_id_connect_provider
with provider() as idp:
    assert "cairn:ManageSso" in fails("AccessDenied", create, Url=idp.issuer)
    arn = ROOT.iam.create_open_id_connect_provider(Url=idp.issuer, ClientIDList=["cairn"])["OpenIDConnectProviderArn"]
    trust = policy({"Effect": "Allow", "Principal": {"Federated": arn}, "Action": "sts:AssumeRoleWithWebIdentity"})
    role = new_role(trust, allow("s3:GetObject"))
    subprocess.run([os.environ["CAIRN"], "upgrade", "finalize", "--yes", "--endpoint", ENDPOINT], check=True)
    ROOT.sts.assume_role_with_web_identity(RoleArn=role, RoleSessionName="test", WebIdentityToken=idp.token())
    create(Url="https://id.example.org")
print("all checks passed")
