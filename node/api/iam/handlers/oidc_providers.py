"""IAM actions on OpenID Connect identity providers, whose tokens can be used to assume roles."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from iam import accounts
from iam.errors import NoSuchProvider
from iam.model import Directory, Provider, iam_arn
from node.api.iam import responses
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest


def provider_arn(account: str, provider: Provider) -> str:
    return iam_arn(account, "oidc-provider", provider.name)


def provider_by_arn(directory: Directory, arn: str) -> Provider:
    name = arn.partition("/")[2]
    provider = directory.provider_index.get(name)
    if provider is None or provider_arn(directory.account, provider) != arn:
        raise NoSuchProvider(arn)
    return provider


async def create_provider(call: IamRequest) -> Element:
    provider = Provider(
        url=call["Url"].rstrip("/"),
        clients=tuple(dict.fromkeys(call.get("ClientIDList", ()))),
        thumbprints=call.get("ThumbprintList", ()),
        created_s=call.now_s,
        tags=call.tags,
    )
    await call.update_directory(accounts.add_provider, provider)
    return {
        "OpenIDConnectProviderArn": provider_arn(call.account_id, provider),
        "Tags": responses.render_tags(provider.tags),
    }


async def get_provider(call: IamRequest) -> Element:
    provider = provider_by_arn(call.account_directory, call["OpenIDConnectProviderArn"])
    return {
        "Url": provider.name,
        "ClientIDList": provider.clients,
        "ThumbprintList": provider.thumbprints,
        "CreateDate": responses.format_timestamp(provider.created_s),
        "Tags": responses.render_tags(provider.tags),
    }


async def list_providers(call: IamRequest) -> Element:
    providers = call.account_directory.providers
    arns = [{"Arn": provider_arn(call.account_id, each)} for each in providers]
    return {"OpenIDConnectProviderList": arns}


async def add_client_id(call: IamRequest) -> None:
    await _add_or_remove_client_id(call, add=(call["ClientID"],))


async def remove_client_id(call: IamRequest) -> None:
    await _add_or_remove_client_id(call, add=())


async def set_thumbprints(call: IamRequest) -> None:
    await _update_provider(call, lambda old: replace(old, thumbprints=call["ThumbprintList"]))


async def _add_or_remove_client_id(call: IamRequest, *, add: tuple[str, ...]) -> None:
    def change(provider: Provider) -> Provider:
        others = tuple(client for client in provider.clients if client != call["ClientID"])
        return replace(provider, clients=(*others, *add))

    await _update_provider(call, change)


async def _update_provider(call: IamRequest, change: Callable[[Provider], Provider]) -> None:
    arn = call["OpenIDConnectProviderArn"]
    await call.update_directory(
        lambda old: accounts.change_provider(old, change(provider_by_arn(old, arn)))
    )


async def delete_provider(call: IamRequest) -> None:
    """Deletes a provider. As on AWS, deleting one that does not exist succeeds."""
    arn = call["OpenIDConnectProviderArn"]

    def remove(directory: Directory) -> Directory:
        try:
            return accounts.remove_provider(directory, provider_by_arn(directory, arn).name)
        except NoSuchProvider:
            return directory

    await call.update_directory(remove)
