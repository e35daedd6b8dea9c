"""The command table is complete, and its released rows do not change."""

import importlib
import pkgutil

from pydrm.core import commands
from pydrm.core.command_table import COMMANDS
from pydrm.core.commands.request import Command
from pydrm.core.decide.protocol import PROTOCOL

# Name: (number, protocol, moves). Add the new rows at each release, and never change one.
RELEASED = {
    "Form": (1, 1, "NONE"),
    "Join": (2, 1, "MANY"),
    "Renew": (3, 1, "NONE"),
    "Expire": (4, 1, "MANY"),
    "Drain": (5, 1, "MANY"),
    "Resign": (6, 1, "MANY"),
    "AddResources": (7, 1, "FEW"),
    "RemoveResources": (8, 1, "FEW"),
    "Release": (9, 1, "FEW"),
    "Report": (10, 1, "NONE"),
    "ForceRelease": (11, 1, "FEW"),
    "Place": (12, 1, "MANY"),
    "AddVoter": (13, 1, "NONE"),
    "RemoveVoter": (14, 1, "NONE"),
    "RaiseProtocol": (15, 1, "NONE"),
    "EndRecovery": (16, 1, "MANY"),
    "SaveCheckpoints": (17, 1, "NONE"),
    "PauseResources": (18, 1, "FEW"),
    "ResumeResources": (19, 1, "FEW"),
    "GiveUp": (20, 1, "FEW"),
    "EndQuarantine": (21, 1, "FEW"),
    "Publish": (22, 1, "NONE"),
    "ClaimDeliveries": (23, 1, "NONE"),
    "SettleDeliveries": (24, 1, "NONE"),
    "ReplayDeliveries": (25, 1, "NONE"),
    "ForgetPublished": (26, 1, "NONE"),
    "RaiseWatermark": (27, 1, "NONE"),
    "SetBudget": (30, 1, "NONE"),
    "TakePermits": (31, 1, "NONE"),
    "HoldBack": (32, 1, "NONE"),
    "EndHoldback": (33, 1, "NONE"),
    "EndHour": (34, 1, "NONE"),
    "ReturnPermits": (35, 1, "NONE"),
    "ForgetNode": (36, 2, "NONE"),
    "ChangeSettings": (37, 2, "NONE"),
    "Even": (38, 2, "MANY"),
    "Trust": (39, 2, "MANY"),
    "ConfirmLog": (40, 2, "NONE"),
    "Cordon": (41, 2, "MANY"),
    "Uncordon": (42, 2, "MANY"),
    "Move": (43, 2, "FEW"),
    "Describe": (44, 2, "MANY"),
    "Assess": (50, 3, "MANY"),
    "StartTokens": (55, 3, "NONE"),
    "SetCheckpoint": (56, 3, "FEW"),
    "AddConfigured": (57, 3, "FEW"),
    "RemoveConfigured": (58, 3, "FEW"),
    "NoteFounding": (70, 4, "NONE"),
    "DiscardDeliveries": (85, 5, "NONE"),
    "PublishTo": (86, 6, "NONE"),
    "DiscardWaiting": (87, 6, "NONE"),
    "RecordFirstLists": (95, 7, "NONE"),
    "Blame": (97, 7, "FEW"),
    "Postpone": (98, 9, "FEW"),
    "BeginOffload": (88, 10, "NONE"),
    "RemoveOffloaded": (89, 10, "NONE"),
    "RestoreOffloaded": (90, 10, "NONE"),
    "ApplyBudget": (105, 10, "NONE"),
    "MarkDeleted": (110, 10, "NONE"),
    "TakeOver": (111, 10, "FEW"),
    "MarkMisdirected": (112, 10, "FEW"),
}


def test_every_command_has_a_row():
    for module in pkgutil.iter_modules(commands.__path__, f"{commands.__name__}."):
        importlib.import_module(module.name)

    defined = {one for base in (Command, *COMMANDS) for one in base.__subclasses__()}

    assert set(COMMANDS) == {one for one in defined if one.__module__.startswith("pydrm.")}


def test_every_row_names_the_decider_of_its_command():
    for command, row in COMMANDS.items():
        assert row.decider.__annotations__["command"] is command


def test_numbers_are_unique_and_fit_in_one_byte_of_msgpack():
    numbers = [row.number for row in COMMANDS.values()]

    assert len(set(numbers)) == len(numbers)
    assert all(0 < number < 128 for number in numbers)


def test_released_rows_stay_and_new_commands_need_a_newer_protocol():
    released = max(protocol for _, protocol, _ in RELEASED.values())
    rows = {command.__name__: (row.number, row.protocol, row.moves.name) for command, row in COMMANDS.items()}

    assert {name: row for name, row in rows.items() if row[1] <= released} == RELEASED
    assert max(row.protocol for row in COMMANDS.values()) <= PROTOCOL
