"""Providers at state machine version 10, which cannot record who named them."""
from fixtures import ROOT, allow, fails, new_role, new_user, policy
from oidc_server import provider

create = new_user(allow("iam:*")).iam.create_open_id_connect_provider
with provider() as idp:
    assert "cairn:ManageSso" in fails("AccessDenied", create, Url=idp.issuer)
    arn = ROOT.iam.create_open_id_connect_provider(Url=idp.issuer, ClientIDList=["cairn"])["OpenIDConnectProviderArn"]
    trust = policy({"Effect": "Allow", "Principal": {"Federated": arn}, "Action": "sts:AssumeRoleWithWebIdentity"})
    role = new_role(trust, allow("s3:GetObject"))
    ROOT.sts.assume_role_with_web_identity(RoleArn=role, RoleSessionName="test", WebIdentityToken=idp.token())
print("all checks passed")
